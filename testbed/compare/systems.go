package main

import (
	"fmt"
	"strings"

	"github.com/mootkube/moot/testbed"
)

// system is one of the compared systems. It is controlled by shell commands on its machines, which
// find the files of its directory in shared.
type system struct {
	name, title string
	programs    string // directory of its binaries
	// configure prepares the machines to run another system instead of Moot.
	configure func(*testbed.Config)
	// pods is added to the specification of the web service's pods.
	pods string
	// prepare runs on each machine, one after the other, when its daemon is ready.
	prepare string
	// deploy then runs on the first machine. It starts the web service, and a service named spare
	// with no replicas.
	deploy string
	// leader prints the name of the leader's machine.
	leader string
	// unite runs on all machines before LEADER fails. It moves the leadership of all other
	// components to that machine. It is empty if there are none.
	unite string
	// scale sets the replicas of spare.
	scale string
	// allReady succeeds on a machine that sees all machines ready.
	allReady string
	// version prints a line for each program.
	version string
}

const (
	shared = "/run/testbed/bin/"
	// Use the machine's own API server, because we measure which member accepts a change.
	kubectl    = "kubectl --server=https://127.0.0.1:6443 --request-timeout=5s "
	deployPods = kubectl + "apply -f " + shared + "web.yaml && " + kubectl + "create deployment spare --replicas=0 --image=" + testbed.DemoImage
	scalePods  = kubectl + "scale deployment/spare --replicas="
	allNodes   = "[ $(" + kubectl + "get nodes --no-headers | grep -cw Ready) = 3 ]"
	loadWeb    = "moot image import " + shared + "web.tar"
)

// impatient pods are evicted as soon as their node is considered lost, not 300 s later.
const impatient = `      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 0}
`

func kubernetes() system {
	return system{
		name: "kubernetes", title: "Kubernetes", programs: "kubernetes", configure: upstream(machines),
		prepare: "until " + kubectl + "wait --for=condition=Ready node/$(hostname); do sleep 1; done\nmoot image import " + shared + "pause.tar && " + loadWeb,
		deploy:  deployPods,
		// The machine with the active controller manager.
		leader:   kubectl + "get lease -n kube-system kube-controller-manager -o jsonpath={.spec.holderIdentity} | cut -d_ -f1",
		unite:    moveEtcd,
		scale:    scalePods,
		allReady: allNodes,
		version:  "cd " + shared + " && echo $(cat kube-apiserver.version), etcd $(cat etcd.version), containerd $(cat containerd.version)",
	}
}

// systems are in the order of the table.
func systems() []system {
	quick := kubernetes()
	quick.name, quick.title, quick.pods = "kubernetes-quick", "Kubernetes, tolerationSeconds: 0", impatient
	return []system{{
		name: "moot", title: "Moot", programs: "moot", // its machines have the image already
		deploy:   deployPods,
		leader:   `moot status -o json | sed -n 's/^ *"leader": "\(.*\)".*/\1/p'`,
		scale:    scalePods,
		allReady: allNodes,
		version:  "moot version | head -1",
	}, kubernetes(), quick, {
		name: "swarm", title: "Docker Swarm", programs: "swarm", configure: docker,
		prepare:  joinSwarm,
		deploy:   deploySwarm,
		leader:   `docker node ls --format '{{.Hostname}} {{.ManagerStatus}}' | sed -n 's/ Leader$//p'`,
		scale:    "docker service scale --detach spare=",
		allReady: "[ $(docker node ls --format '{{.Status}}' | grep -c Ready) = 3 ]",
		version:  "dockerd --version",
	}}
}

// upstream runs Kubernetes as separate processes, started by the binary from testbed/bench/report.
func upstream(nodes int) func(*testbed.Config) {
	return func(cfg *testbed.Config) {
		var members []string
		for i, addr := 0, cfg.Subnet.Addr().As4(); i < nodes; i++ {
			members = append(members, fmt.Sprintf("n%d=%d.%d.%d.%d", i+1, addr[0], addr[1], addr[2], 11+i))
		}
		cfg.Daemon = []string{"bench", "upstream", "--keys=" + shared + "keys", "--members=" + strings.Join(members, ",")}
		cfg.Standalone, cfg.CheckNode = true, nil
	}
}

// docker needs no wrapper, because dockerd reports its own readiness to the service manager. The
// shell absorbs the flags that the testbed adds. Images are not looked up in registries, which are
// unreachable.
func docker(cfg *testbed.Config) {
	cfg.Daemon = []string{"/bin/sh", "-c", "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 exec dockerd", "dockerd"}
	cfg.Standalone, cfg.CheckNode = true, nil
}

// The etcd followers refuse this request, which is harmless.
const moveEtcd = `etcd=http://127.0.0.1:2379/v3
id=$(curl -s -d '{}' $etcd/cluster/member/list | sed 's/.*"ID":"\([0-9]*\)", *"name":"LEADER".*/\1/')
curl -s -d "{\"targetID\":\"$id\"}" $etcd/maintenance/transfer-leadership`

// Every machine is a manager.
const joinSwarm = `docker load -i ` + shared + `web.tar
if [ -e ` + shared + `token ]; then
	docker swarm join --advertise-addr eth0 --token "$(cat ` + shared + `token)" "$(getent hosts n1 | cut -d' ' -f1):2377"
else
	docker swarm init --advertise-addr eth0 && docker swarm join-token -q manager >` + shared + `token
fi`

// The routing mesh needs IPVS in the kernel. Without it, we follow Docker's documentation for
// external load balancers: the service uses DNS round robin, and a proxy on each machine serves a
// host port.
const deploySwarm = `docker network create --driver overlay web &&
docker service create --detach --no-resolve-image --name web --network web --endpoint-mode dnsrr --replicas 6 ` + testbed.DemoImage + ` &&
docker service create --detach --no-resolve-image --name entrance --network web --endpoint-mode dnsrr --mode global \
	--publish mode=host,published=30080,target=8080 ` + testbed.DemoImage + ` forward web:8080 &&
docker service create --detach --no-resolve-image --name spare --replicas 0 ` + testbed.DemoImage
