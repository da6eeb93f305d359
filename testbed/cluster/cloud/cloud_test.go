package cloud

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/cloud"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	cloudPort     = "8080"
	cloudBalanced = "198.51.100.0/24" // addresses of its load balancers
	cloudRegion   = "west"

	managerName = "cloud-controller-manager"

	// Taints that the controllers put on nodes.
	taintUninitialized = "node.cloudprovider.kubernetes.io/uninitialized"
	taintShutdown      = "node.cloudprovider.kubernetes.io/shutdown"
)

// clouded is a cluster whose nodes are machines of a small cloud.
type clouded struct {
	*harness.Space
	via   string
	url   string
	owner *cloud.Client
	left  []string // nodes whose machines still exist
	front string   // address of the LoadBalancer Service
}

// Cloud runs the sample cloud controller manager on nodes that wait for one. It checks that Nodes
// get the cloud's metadata and a Service gets a cloud address. Then it removes the machine of the
// active manager.
func Cloud(ctx context.Context, b *harness.Bed) (err error) {
	s, err := b.NewSpace(ctx, "cloud", b.Nodes[0])
	if err != nil {
		return err
	}
	c := &clouded{Space: s, via: b.Nodes[0], left: slices.Clone(b.Nodes)}
	machine, err := b.Machine(ctx, "cloud")
	if err != nil {
		return err
	}
	listen := net.JoinHostPort(machine.Addr.String(), cloudPort)
	c.url = "http://" + listen
	serving, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		code, err := machine.Exec(serving, testbed.Command{Argv: []string{"cloud-fake", "--listen", listen, "--load-balancers", cloudBalanced}})
		if serving.Err() == nil {
			err = errors.Join(err, fmt.Errorf("the cloud ended with exit status %d", code))
		} else {
			err = nil // it was told to end
		}
		ended <- err
	}()
	defer func() {
		stop()
		err = errors.Join(err, <-ended)
	}()
	transport := &http.Transport{DialContext: machine.Dial}
	defer transport.CloseIdleConnections()
	if c.owner, err = cloud.NewClient(c.url, &http.Client{Transport: transport, Timeout: 5 * time.Second}); err != nil {
		return err
	}
	return b.CheckInOrder(ctx, []harness.Check{
		{What: "nodes that wait for their cloud", Try: c.wait},
		{What: "the manager starts", Try: c.install},
		{What: "a LoadBalancer Service", Try: c.balance},
		{What: "a node is tainted again", Try: c.again},
		{What: "the node of the leading manager is switched off, then deleted", Try: c.loseHolder},
		{What: "the manager runs on Moot's leader alone, which is then lost likewise", Try: c.loseLeader},
		{What: "the Service is deleted", Try: c.unbalance},
	})
}

func machineID(node string) string { return "m-" + node }

// zone returns the zone of a node's machine.
func (c *clouded) zone(node string) string {
	return fmt.Sprintf("%s-%d", cloudRegion, slices.Index(c.Nodes, node)+1)
}

// wait checks the cluster without a manager: nodes serve DNS but accept no pods, and the Service
// gets no address.
func (c *clouded) wait(ctx context.Context) (string, error) {
	api, err := c.Client(c.via)
	if err != nil {
		return "", err
	}
	for i, name := range c.Nodes {
		node, err := api.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return "", err
		}
		if !tainted(node, taintUninitialized) || node.Spec.ProviderID != "" {
			return "", fmt.Errorf("%s has the provider ID %q and the taints %v", name, node.Spec.ProviderID, node.Spec.Taints)
		}
		if _, err := c.NodePlace(name).Run(ctx, "query", "--server", harness.DNSIP, "A", "kubernetes.default.svc.cluster.local"); err != nil {
			return "", err
		}
		addr, err := c.Addr(name)
		if err != nil {
			return "", err
		}
		err = c.Eventually(ctx, "the cloud answers", func(ctx context.Context) error {
			return c.owner.PutMachine(ctx, cloud.Machine{
				ID: machineID(name), Name: name, Type: "small", Zone: c.zone(name), Region: cloudRegion, Power: cloud.On,
				Internal: []netip.Addr{addr}, External: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})},
			})
		})
		if err != nil {
			return "", err
		}
	}
	if err := c.Deploy(ctx, c.via, "web", int32(len(c.Nodes))); err != nil {
		return "", err
	}
	if _, err := c.Kubectl(ctx, c.via, "-n", c.Name, "expose", "deployment", "web", "--name=front", "--type=LoadBalancer", "--port=80", "--target-port=8080"); err != nil {
		return "", err
	}
	err = c.Eventually(ctx, "unschedulable pods", func(ctx context.Context) error {
		pods, err := c.Pods(ctx, c.via, "web")
		if err != nil {
			return err
		}
		waiting := 0
		for _, p := range pods {
			for _, cond := range p.Status.Conditions {
				if cond.Type == corev1.PodScheduled && cond.Reason == corev1.PodReasonUnschedulable {
					waiting++
				}
			}
		}
		if waiting != len(c.Nodes) {
			return fmt.Errorf("%d pods, %d of them unschedulable", len(pods), waiting)
		}
		return nil
	})
	return "they serve DNS, and accept no pods", err
}

// install applies the manifest as it is in the docs.
func (c *clouded) install(ctx context.Context) (string, error) {
	dir, err := os.MkdirTemp("", "moot-image-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	image := filepath.Join(dir, "manager.tar")
	if err := testbed.BuildImage(testbed.ImageSpec{Name: cloud.ManagerImage, Binary: filepath.Join(c.Options.Bin, managerName)}, image); err != nil {
		return "", err
	}
	if err := c.LoadImage(ctx, image); err != nil {
		return "", err
	}
	const manifest = "/tmp/cloud.yaml"
	if err := os.WriteFile(c.File(c.via, manifest), []byte(cloud.Manifest), 0o600); err != nil {
		return "", err
	}
	if _, err := c.Kubectl(ctx, c.via, "-n", "kube-system", "create", "configmap", "cloud-config", "--from-literal=cloud.yaml=url: "+c.url); err != nil {
		return "", err
	}
	began := time.Now()
	if _, err := c.Kubectl(ctx, c.via, "apply", "-f", manifest); err != nil {
		return "", err
	}
	for _, name := range c.Nodes {
		if err := c.completed(ctx, name, c.zone(name)); err != nil {
			return "", err
		}
	}
	took := time.Since(began)
	if err := c.Settle(ctx, c.via, "web", c.Nodes); err != nil {
		return "", err
	}
	return fmt.Sprintf("all nodes had provider ID, zone and addresses after %s, and the pods run", harness.Seconds(took)), nil
}

// completed waits until a Node has the cloud's metadata.
func (c *clouded) completed(ctx context.Context, name, zone string) error {
	addr, err := c.Addr(name)
	if err != nil {
		return err
	}
	want := fmt.Sprintf("sample://%s %s %s small [{InternalIP %s} {ExternalIP 203.0.113.%d} {Hostname %s}] false",
		machineID(name), zone, cloudRegion, addr, slices.Index(c.Nodes, name)+1, name)
	return c.Eventually(ctx, "what the cloud knows of "+name, func(ctx context.Context) error {
		api, err := c.Client(c.via)
		if err != nil {
			return err
		}
		node, err := api.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		got := fmt.Sprint(node.Spec.ProviderID, " ", node.Labels[corev1.LabelTopologyZone], " ", node.Labels[corev1.LabelTopologyRegion], " ",
			node.Labels[corev1.LabelInstanceTypeStable], " ", node.Status.Addresses, " ", tainted(node, taintUninitialized))
		if got != want {
			return fmt.Errorf("%s, want %s", got, want)
		}
		return nil
	})
}

func tainted(node *corev1.Node, key string) bool {
	return slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == key })
}

// balance waits for the address that the cloud gives the Service, and for the routes to pods.
func (c *clouded) balance(ctx context.Context) (string, error) {
	err := c.Eventually(ctx, "an address of the cloud", func(ctx context.Context) error {
		ip, err := c.Kubectl(ctx, c.via, "-n", c.Name, "get", "service", "front", "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}")
		if err != nil {
			return err
		}
		addr, err := netip.ParseAddr(ip)
		if err != nil || !netip.MustParsePrefix(cloudBalanced).Contains(addr) {
			return fmt.Errorf("the Service has the address %q", ip)
		}
		c.front = ip
		return nil
	})
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("it has %s, and the cloud routes to all nodes and their pods", c.front), c.knows(ctx, c.Nodes)
}

// knows waits until the cloud's load balancer for the Service and its pod routes point to exactly
// these nodes.
func (c *clouded) knows(ctx context.Context, nodes []string) error {
	return c.Eventually(ctx, "the cloud routes to "+strings.Join(nodes, ", "), func(ctx context.Context) error {
		api, err := c.Client(c.via)
		if err != nil {
			return err
		}
		var want, routes []string
		var machines []string
		for _, name := range nodes {
			node, err := api.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
			if err != nil {
				return err
			}
			machines = append(machines, machineID(name))
			want = append(want, node.Spec.PodCIDR+" to "+machineID(name))
		}
		list, err := c.owner.Routes(ctx, "kubernetes")
		if err != nil {
			return err
		}
		for _, r := range list {
			routes = append(routes, r.Destination.String()+" to "+r.Machine)
		}
		slices.Sort(want)
		slices.Sort(routes)
		if !slices.Equal(routes, want) {
			return fmt.Errorf("routes %v, want %v", routes, want)
		}
		balancer, err := c.balancer(ctx)
		if err != nil {
			return err
		}
		slices.Sort(balancer.Machines)
		if balancer.Address.String() != c.front || !slices.Equal(balancer.Machines, machines) {
			return fmt.Errorf("load balancer %s to %v, want %s to %v", balancer.Address, balancer.Machines, c.front, machines)
		}
		return nil
	})
}

// balancer returns the Service's load balancer, which is named after the Service's UID.
func (c *clouded) balancer(ctx context.Context) (cloud.LoadBalancer, error) {
	list, err := c.owner.LoadBalancers(ctx)
	if err != nil {
		return cloud.LoadBalancer{}, err
	}
	if len(list) != 1 {
		return cloud.LoadBalancer{}, fmt.Errorf("the cloud has %d load balancers, want one", len(list))
	}
	return list[0], nil
}

// again puts the initial taint back on a node, as for a node that predates its cloud provider.
func (c *clouded) again(ctx context.Context) (string, error) {
	name := c.Nodes[1]
	m, err := c.owner.Machine(ctx, machineID(name))
	if err != nil {
		return "", err
	}
	m.Zone = "east-1"
	if err := c.owner.PutMachine(ctx, m); err != nil {
		return "", err
	}
	if _, err := c.Kubectl(ctx, c.via, "taint", "node", name, taintUninitialized+"=true:NoSchedule"); err != nil {
		return "", err
	}
	return "it gets its new zone", c.completed(ctx, name, m.Zone)
}

// loseHolder removes the node of the manager that holds the Lease.
func (c *clouded) loseHolder(ctx context.Context) (string, error) {
	holder, err := c.Kubectl(ctx, c.via, "-n", "kube-system", "get", "lease", managerName, "-o", "jsonpath={.spec.holderIdentity}")
	if err != nil {
		return "", err
	}
	victim, _, _ := strings.Cut(holder, "_")
	if !slices.Contains(c.Nodes, victim) {
		return "", fmt.Errorf("the lease is held by %q", holder)
	}
	return c.lose(ctx, victim)
}

// loseLeader switches to managers that follow Moot's leader, moves the leadership, and removes the
// leader.
func (c *clouded) loseLeader(ctx context.Context) (string, error) {
	const manifest = "/tmp/on-leader.yaml"
	if err := os.WriteFile(c.File(c.via, manifest), []byte(cloud.LeaderManifest), 0o600); err != nil {
		return "", err
	}
	for _, args := range [][]string{{"delete", "deployment", managerName}, {"apply", "-f", manifest}} {
		if _, err := c.Kubectl(ctx, c.via, append(args, "--namespace=kube-system")...); err != nil {
			return "", err
		}
	}
	leader, err := c.activeOnLeader(ctx)
	if err != nil {
		return "", err
	}
	if err := errors.Join(c.Stop(ctx, leader), c.Start(ctx, leader)); err != nil {
		return "", err
	}
	if leader, err = c.activeOnLeader(ctx); err != nil {
		return "", err
	}
	return c.lose(ctx, leader)
}

// activeOnLeader waits until the managers' logs show that only the one on the leader is active.
func (c *clouded) activeOnLeader(ctx context.Context) (leader string, err error) {
	err = c.Eventually(ctx, "only the leader's manager works", func(ctx context.Context) error {
		if leader, err = c.Leader(ctx, c.via); err != nil {
			return err
		}
		logs, err := c.Kubectl(ctx, c.via, "-n", "kube-system", "logs", "-l", "runs=on-leader", "--tail=-1")
		for _, node := range c.left {
			waits := strings.LastIndex(logs, fmt.Sprintf(`"Waiting until this node leads" node=%q`, node))
			works := strings.LastIndex(logs, fmt.Sprintf(`"This node leads" node=%q`, node)) > waits
			if waits < 0 || works != (node == leader) {
				err = errors.Join(err, fmt.Errorf("%s leads; the manager on %s has started: %v, works: %v", leader, node, waits >= 0, works))
			}
		}
		return err
	})
	return leader, err
}

// lose removes the node of the active manager. Another manager takes over. It keeps the Node while
// the machine is off, and deletes it once the machine is gone.
func (c *clouded) lose(ctx context.Context, victim string) (string, error) {
	left := slices.DeleteFunc(c.left, func(node string) bool { return node == victim })
	c.left, c.via = left, left[0]
	m, err := c.owner.Machine(ctx, machineID(victim))
	if err != nil {
		return "", err
	}
	m.Power = cloud.Off
	if err := c.owner.PutMachine(ctx, m); err != nil {
		return "", err
	}
	api, err := c.Client(c.via)
	if err != nil {
		return "", err
	}
	began := time.Now()
	if err := c.Crash(ctx, victim); err != nil {
		return "", err
	}
	err = c.Eventually(ctx, victim+" is known to be off", func(ctx context.Context) error {
		node, err := api.CoreV1().Nodes().Get(ctx, victim, metav1.GetOptions{})
		if err == nil && !tainted(node, taintShutdown) {
			err = fmt.Errorf("it has the taints %v", node.Spec.Taints)
		}
		return err
	})
	if err != nil {
		return "", err
	}
	off := time.Since(began)
	began = time.Now()
	if err := c.owner.DeleteMachine(ctx, m.ID); err != nil {
		return "", err
	}
	err = c.Eventually(ctx, "the Node of "+victim+" is deleted", func(ctx context.Context) error {
		_, err := api.CoreV1().Nodes().Get(ctx, victim, metav1.GetOptions{})
		if harness.Missing(err) {
			return nil
		}
		return errors.Join(errors.New("it is still there"), err)
	})
	if err != nil {
		return "", err
	}
	gone := time.Since(began)
	if err := c.Settle(ctx, c.via, "web", left); err != nil {
		return "", err
	}
	if err := c.knows(ctx, left); err != nil {
		return "", err
	}
	if _, err := c.On(ctx, c.via, nil, "moot", "remove", victim); err != nil {
		return "", err
	}
	return fmt.Sprintf("%s was known to be off after %s; its Node was deleted %s after its machine, and moot remove removed the member", victim, harness.Seconds(off), harness.Seconds(gone)), nil
}

func (c *clouded) unbalance(ctx context.Context) (string, error) {
	if _, err := c.Kubectl(ctx, c.via, "-n", c.Name, "delete", "service", "front"); err != nil {
		return "", err
	}
	list, err := c.owner.LoadBalancers(ctx)
	if err == nil && len(list) > 0 {
		err = fmt.Errorf("the cloud still has %d load balancers", len(list))
	}
	return "its load balancer is gone", err
}
