# The hosts scenario runs this on its machine, as: sh -c "$(cat hosts.sh)" hosts COMMAND …
#
#   up ARG…        the testbed starts this instead of moot up; before the first
#                  start it loads the firewall and saves the machine's state
#   firewall NAME  load the rules of a firewall, as its service does when it reloads
#   snapshot       print the machine's state, one fact per line
#
# The variables ufw_ip, ufw_ip6, firewalld_nft and nftables_nft are prepended to this
# script. The rules for ufw and firewalld are the ones that those tools generated
# after allowing the traffic that the README names.

firewall_file=/var/tmp/firewall before_file=/var/tmp/before

firewall() {
	case $1 in
	ufw) echo "$ufw_ip" | iptables-restore && echo "$ufw_ip6" | ip6tables-restore ;;
	firewalld) { echo "table inet firewalld; delete table inet firewalld" && echo "$firewalld_nft"; } | nft -f - ;;
	nftables) echo "$nftables_nft" | nft -f - ;;
	*) echo "no rules for $1" >&2 && return 1 ;;
	esac
}

snapshot() {
	mkdir -p /run/mount # mount makes it, and every machine with systemd has it
	# Wait for duplicate address detection, which marks addresses as tentative.
	for i in $(seq 100); do
		ip -6 addr | grep -q tentative || break
		sleep 0.1
	done
	nft -s list ruleset | awk '/^table/ { table = $2 " " $3 } /^\t[a-z]+ .*{$/ { chain = $2 } { print "firewall: " table " " chain ": " $0 }'
	for names in /proc/net/ip_tables_names /proc/net/ip6_tables_names; do
		[ ! -e $names ] || sed 's/^/older iptables: /' $names
	done
	ip -o link | sed 's/^[0-9]*: /device: /; s/\\.*//'
	ip -o addr | sed 's/^[0-9]*: /address: /; s/\\.*//'
	{ ip route show table all; ip -6 route show table all; } | sed 's/^/route: /; s/ expires [0-9]*sec//'
	{ ip rule; ip -6 rule; } | sed 's/^/routing rule: /'
	tc qdisc | sed 's/^/queue: /'
	cut -d' ' -f1-3 /proc/self/mounts | sed 's/^/mount: /'
	find /sys/fs/cgroup -type d | sed 's/^/cgroup: /'
	find /sys/fs/bpf -mindepth 1 | sed 's/^/eBPF pin: /'
	ps -eo sid=,args= | awk -v own="$(ps -o sid= -p $$)" '$1 != own + 0 { $1 = ""; print "process:" $0 }'
	sysctl -a 2>/dev/null | grep -vE '^(fs\.(dentry-state|file-nr|inode-|aio-nr|quota)|kernel\.(random\.|ns_last_pid|pty\.nr|hostname)|net\.netfilter\.nf_conntrack_count)' | sed 's/^/kernel setting: /'
	find /etc /opt /var /srv /mnt /run /tmp -path /run/testbed -prune -o -path /var/cache/kubectl -prune -o \
		\( -type f -printf 'file: %p, %s bytes\n' \) -o -printf 'file: %p, %y %l\n' | grep -vE "^file: ($before_file|$firewall_file),"
}

up() {
	if [ ! -e /var/lib/moot ]; then
		[ -e $firewall_file ] || echo ufw >$firewall_file
		firewall "$(cat $firewall_file)" && snapshot >$before_file || return 1
	fi
	# Without --node-ip, because the address will change.
	for arg; do
		shift
		case $last$arg in
		*--node-ip) last=--node-ip ;;
		--node-ip*) last= ;;
		*) set -- "$@" "$arg" ;;
		esac
	done
	exec moot up "$@"
}

"$@"
