package health

import "time"

// Code names a kind of problem. Codes are stable, because alert rules and scripts use them.
type Code string

// The codes. To add one, list it here and in [Kinds], and report it from a check in node/health.go.
const (
	ComponentDown       Code = "ComponentDown"
	DiskFull            Code = "DiskFull"
	DiskStalled         Code = "DiskStalled"
	DiskLow             Code = "DiskLow"
	CertificateExpiring Code = "CertificateExpiring"
	RestartNeeded       Code = "RestartNeeded"
	PoliciesNotEnforced Code = "PoliciesNotEnforced"
	EncryptionFails     Code = "EncryptionFails"
	NodeTrafficPlain    Code = "NodeTrafficPlain"
	FirewallBlocksPods  Code = "FirewallBlocksPods"
	OtherPodNetwork     Code = "OtherPodNetwork"
	FenceFails          Code = "FenceFails"
	PodsFrozen          Code = "PodsFrozen"

	Isolated         Code = "Isolated"
	NotPrimary       Code = "NotPrimary"
	MemberDead       Code = "MemberDead"
	MemberStalled    Code = "MemberStalled"
	MemberOlder      Code = "MemberOlder"
	FenceUnreachable Code = "FenceUnreachable"
	WitnessFails     Code = "WitnessFails"
	PeerNotEncrypted Code = "PeerNotEncrypted"
	ClocksApart      Code = "ClocksApart"
	ReplicationFails Code = "ReplicationFails"
	ReplicasDiffer   Code = "ReplicasDiffer"
)

// Kind is what all conditions with one code have in common.
type Kind struct {
	Code     Code
	Severity Severity
	Means    string // for the reference
	Remedy   string // unless a condition has its own
	// Cluster is set if the problem is with other members, and not with this node.
	Cluster bool
	// Grace is how long the problem must last before it is reported.
	Grace time.Duration
}

// Kinds lists all kinds of problems.
func Kinds() []Kind {
	return []Kind{
		{Code: ComponentDown, Severity: Critical, Means: "the daemon runs without its kubelet, DNS or pod network", Remedy: "fix the cause in the message; the daemon retries by itself"},
		{Code: DiskFull, Severity: Critical, Means: "the store cannot write", Remedy: "free space on the data directory's disk; the node recovers by itself"},
		{Code: DiskStalled, Severity: Critical, Means: "a write to the store's disk has taken more than 5 s", Remedy: "check the disk, and the kernel's log"},
		{Code: DiskLow, Severity: Warning, Means: "the data directory's disk has less than 2 GiB and less than 10 % free", Remedy: "delete unused images and volumes, or enlarge the disk"},
		{Code: CertificateExpiring, Severity: Warning, Means: "a certificate expires within 30 days, and was not renewed", Remedy: "see the daemon's log"},
		{Code: RestartNeeded, Severity: Warning, Means: "all members could serve a newer Kubernetes", Remedy: "restart moot on this node to upgrade"},
		{Code: PoliciesNotEnforced, Severity: Warning, Means: "NetworkPolicies exist, but this node cannot enforce them", Remedy: "run moot check, which says what the machine lacks for eBPF"},
		{Code: EncryptionFails, Severity: Warning, Means: "this node cannot encrypt pod traffic", Remedy: "fix the cause in the message, or set encryption: none"},
		{Code: NodeTrafficPlain, Severity: Warning, Means: "traffic to other nodes' own addresses is not encrypted, although it should be", Remedy: "fix the cause in the message, or set encryption: pods"},
		{Code: FirewallBlocksPods, Severity: Critical, Means: "the host's firewall drops pod traffic, and Moot cannot open it", Remedy: "add the rule that the message names"},
		{Code: OtherPodNetwork, Severity: Warning, Means: "another CNI configuration is installed", Remedy: "remove that file"},
		{Code: FenceFails, Severity: Warning, Means: "this node's fence does not work", Remedy: "fix the cause in the message; until then run-once pods may wait or be frozen"},
		{Code: PodsFrozen, Severity: Critical, Means: "run-once pods on this node are frozen, because its run lease ended", Remedy: "reconnect this node to the other members"},

		{Code: Isolated, Cluster: true, Severity: Critical, Means: "no other member has answered for 30 s", Remedy: "check the network, and start the other members. If their addresses changed, restart one side with --join"},
		{Code: NotPrimary, Cluster: true, Severity: Critical, Grace: 15 * time.Second, Means: "this side is not primary, so it runs only pinned run-once pods", Remedy: "bring back the missing members, or use moot remove if they are off for good"},
		{Code: MemberDead, Cluster: true, Severity: Warning, Means: "neither the daemon nor the machine of a member answers", Remedy: "start it, or use moot remove if it is off for good"},
		{Code: MemberStalled, Cluster: true, Severity: Warning, Means: "a member's machine answers, but its daemon does not", Remedy: "see systemctl status moot and the log there"},
		{Code: MemberOlder, Cluster: true, Severity: Warning, Means: "a live member runs an older version", Remedy: "upgrade it"},
		{Code: FenceUnreachable, Cluster: true, Severity: Warning, Means: "a member's fence does not answer pings", Remedy: "allow UDP to and from the member port, and see the log there"},
		{Code: WitnessFails, Cluster: true, Severity: Warning, Means: "the witness or the tie-breaker does not work as configured", Remedy: "fix the cause in the message; until then run-once pods may wait or be frozen"},
		{Code: PeerNotEncrypted, Cluster: true, Severity: Warning, Means: "pod traffic to another node is not encrypted, or does not arrive", Remedy: "check the encryption setting and its UDP port on both nodes"},
		{Code: ClocksApart, Cluster: true, Severity: Warning, Means: "a member's clock differs by more than five minutes", Remedy: "synchronize the clocks with NTP"},
		{Code: ReplicationFails, Cluster: true, Severity: Warning, Grace: 30 * time.Second, Means: "changes cannot be exchanged with a member that is alive", Remedy: "allow TCP to and from the member port, and see the log there"},
		{Code: ReplicasDiffer, Cluster: true, Severity: Critical, Grace: 30 * time.Second, Means: "a member has the same changes but different content, which is a bug", Remedy: "make a backup on both nodes, and report it"},
	}
}

func kindOf(code Code) Kind {
	for _, kind := range Kinds() {
		if kind.Code == code {
			return kind
		}
	}
	return Kind{Code: code, Severity: Warning}
}
