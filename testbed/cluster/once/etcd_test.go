package once

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
)

const (
	// moveBound is the promised time until the pod of a lost node runs elsewhere.
	moveBound = 20 * time.Second
	// etcdBatch is how many keys are written before each fault.
	etcdBatch = 20
)

// OnceEtcd crashes nodes under an etcd cluster on network volumes, and under pods with
// local volumes. It needs three nodes.
func OnceEtcd(ctx context.Context, b *harness.Bed) error {
	return onceParts(ctx, b,
		oncePart{"etcd loses a follower node and the leader node", (*onceBed).etcdSurvives},
		oncePart{"a pinned pod with a local volume starts after a reboot without a network", (*onceBed).bootsAlone},
		oncePart{"local volumes wait or start empty", (*onceBed).localVolumes})
}

func etcdWorkload(namespace string) workload {
	w := workload{name: "etcd", replicas: 3, class: harness.CSIClass}
	domain := ".etcd." + namespace + ".svc.cluster.local"
	var peers []string
	for _, pod := range w.identities() {
		peers = append(peers, pod+"=http://"+pod+domain+":2380")
	}
	w.containers = []corev1.Container{{
		Name: "etcd", Image: "moot.example/testbed-etcd:v1", Env: harness.WhoEnv(),
		Args: []string{
			"--name=$(POD)", "--data-dir=/data/etcd", "--log-level=warn", "--initial-cluster=" + strings.Join(peers, ","),
			"--listen-peer-urls=http://0.0.0.0:2380", "--initial-advertise-peer-urls=http://$(POD)" + domain + ":2380",
			"--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://$(POD)" + domain + ":2379",
		},
		VolumeMounts: []corev1.VolumeMount{{Name: "data", MountPath: "/data"}},
	}}
	return w
}

func (o *onceBed) etcdService(ctx context.Context, c kubernetes.Interface) error {
	_, err := c.CoreV1().Services(o.Name).Create(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "etcd"},
		Spec:       corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, PublishNotReadyAddresses: true, Selector: map[string]string{"app": "etcd"}},
	}, metav1.CreateOptions{})
	if harness.Exists(err) {
		return nil
	}
	return err
}

func (o *onceBed) etcdSurvives(ctx context.Context) error {
	if err := o.LoadProgram(ctx, "testbed-etcd", "go.etcd.io/etcd/server/v3"); err != nil {
		return err
	}
	w := etcdWorkload(o.Name)
	if err := harness.InTurn(ctx, o.InstallCSI, o.call(o.Nodes[0], "create the Service", o.etcdService), o.launch(w)); err != nil {
		return err
	}
	leader, follower, err := o.roles(ctx)
	if err != nil {
		return err
	}
	var late error
	for i, victim := range []string{follower, leader} {
		pods, rest, keys := w.identities(), o.Others(victim), (i+1)*etcdBatch
		lost := slices.DeleteFunc(w.identities(), func(pod string) bool { return o.log.latest(pod, o.Nodes).Node != victim })
		if len(lost) == 0 {
			return fmt.Errorf("no member of etcd runs on %s", victim)
		}
		err := harness.InTurn(ctx,
			o.etcdWrite(rest[0], lost[0], keys-etcdBatch, keys), o.etcdHas(rest[0], pods, keys),
			o.crash(victim), o.moved(rest, pods...), o.etcdHas(rest[0], pods, keys), o.keptVolume(pods...))
		if err != nil {
			return err
		}
		o.Printf("  %s crashed: all members served all %d keys after %s", victim, keys, harness.Seconds(heartbeat.Now()-o.faultAt))
		for _, pod := range lost {
			if took := o.log.latest(pod, rest).Started - o.faultAt; took > moveBound {
				late = errors.Join(late, fmt.Errorf("%s ran again %s after the crash of %s; limit: %s", pod, harness.Seconds(took), victim, moveBound))
			}
		}
		if err := harness.InTurn(ctx, o.start(victim), o.waitHealthy, o.etcdHas(victim, pods, keys)); err != nil {
			return err
		}
	}
	return late
}

func etcdKey(i int) []byte { return fmt.Appendf(nil, "k%03d", i) }

// etcdWrite writes a range of keys, each with itself as the value.
func (o *onceBed) etcdWrite(via, pod string, from, to int) harness.Step {
	return o.call(via, "write to "+pod, func(ctx context.Context, c kubernetes.Interface) error {
		for i := from; i < to; i++ {
			if _, err := o.askEtcd(ctx, c, pod, "put", map[string][]byte{"key": etcdKey(i), "value": etcdKey(i)}); err != nil {
				return err
			}
		}
		return nil
	})
}

// etcdHas waits until each member answers a linearizable read with all keys.
func (o *onceBed) etcdHas(via string, pods []string, keys int) harness.Step {
	return o.call(via, "read from etcd", func(ctx context.Context, c kubernetes.Interface) error {
		for _, pod := range pods {
			pairs, err := o.askEtcd(ctx, c, pod, "range", map[string][]byte{"key": etcdKey(0), "range_end": etcdKey(keys)})
			if err != nil {
				return err
			}
			if len(pairs) != keys || slices.ContainsFunc(pairs, func(p etcdPair) bool { return !bytes.Equal(p.Key, p.Value) }) {
				return fmt.Errorf("%s has %s, want %d keys", pod, pairs, keys)
			}
		}
		return nil
	})
}

type etcdPair struct{ Key, Value []byte }

// askEtcd calls the JSON gateway of a member, from that member's node.
func (o *onceBed) askEtcd(ctx context.Context, c kubernetes.Interface, name, method string, request map[string][]byte) ([]etcdPair, error) {
	pod, err := c.CoreV1().Pods(o.Name).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	if pod.Status.PodIP == "" {
		return nil, fmt.Errorf("%s has no address", name)
	}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+harness.HostPort(pod.Status.PodIP, 2379)+"/v3/kv/"+method, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		return o.Dial(ctx, pod.Spec.NodeName, network, addr)
	}
	client := http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s", name, resp.Status)
	}
	var answer struct{ Kvs []etcdPair }
	err = json.NewDecoder(resp.Body).Decode(&answer)
	return answer.Kvs, err
}
