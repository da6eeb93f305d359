package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed"
)

// Space is a scenario's private namespace. Its methods work through any node's API.
type Space struct {
	*Bed
	Name string
}

// NewSpace creates a namespace and waits until it accepts pods. Names are not reused, so each round
// gets a new namespace.
func (b *Bed) NewSpace(ctx context.Context, name, via string) (*Space, error) {
	s := &Space{Bed: b, Name: fmt.Sprintf("%s-%d", name, time.Now().UnixMilli()%1e7)}
	c, err := b.Client(via)
	if err != nil {
		return nil, err
	}
	err = b.Eventually(ctx, "create namespace "+s.Name, func(ctx context.Context) error {
		ns := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: s.Name}}
		_, err := c.CoreV1().Namespaces().Create(ctx, ns, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			return nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	// Pods are refused until a controller has created the service account.
	return s, b.Eventually(ctx, "the default service account of "+s.Name, func(ctx context.Context) error {
		_, err := c.CoreV1().ServiceAccounts(s.Name).Get(ctx, "default", metav1.GetOptions{})
		return err
	})
}

// End deletes the namespace, so that its pods no longer load the nodes.
func (s *Space) End(ctx context.Context, via string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	err = c.CoreV1().Namespaces().Delete(ctx, s.Name, metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete namespace %s: %w", s.Name, err)
	}
	return nil
}

// Config creates a ConfigMap.
func (s *Space) Config(ctx context.Context, via, name string, data map[string]string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	_, err = c.CoreV1().ConfigMaps(s.Name).Create(ctx, &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: name}, Data: data,
	}, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create %s on %s: %w", name, via, err)
	}
	return nil
}

// Patch sets fields of a ConfigMap's data and leaves the others.
func (s *Space) Patch(ctx context.Context, via, name string, data map[string]string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	patch, err := json.Marshal(map[string]any{"data": data})
	if err != nil {
		return err
	}
	_, err = c.CoreV1().ConfigMaps(s.Name).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("patch %s on %s: %w", name, via, err)
	}
	return nil
}

// Data returns a ConfigMap's data, or nil if it does not exist.
func (s *Space) Data(ctx context.Context, via, name string) (map[string]string, error) {
	c, err := s.Client(via)
	if err != nil {
		return nil, err
	}
	m, err := c.CoreV1().ConfigMaps(s.Name).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s on %s: %w", name, via, err)
	}
	if m.Data == nil {
		m.Data = map[string]string{}
	}
	return m.Data, nil
}

// Deploy creates a Deployment of the web app, spread over the nodes, and a Service of the same
// name, unless they exist.
func (s *Space) Deploy(ctx context.Context, via, name string, replicas int32) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	labels := map[string]string{"app": name}
	_, err = c.CoreV1().Services(s.Name).Create(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       corev1.ServiceSpec{Selector: labels, Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}}},
	}, metav1.CreateOptions{})
	if err == nil || Exists(err) {
		_, err = c.AppsV1().Deployments(s.Name).Create(ctx, Deployment(name, labels, replicas), metav1.CreateOptions{})
	}
	if err != nil && !Exists(err) {
		return fmt.Errorf("deploy %s on %s: %w", name, via, err)
	}
	return nil
}

func Deployment(name string, labels map[string]string, replicas int32) *appsv1.Deployment {
	grace := int64(1)
	return &appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: appsv1.DeploymentSpec{
			Replicas: &replicas,
			Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec: corev1.PodSpec{
					TerminationGracePeriodSeconds: &grace,
					TopologySpreadConstraints: []corev1.TopologySpreadConstraint{{
						MaxSkew: 1, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: corev1.ScheduleAnyway,
						LabelSelector: &metav1.LabelSelector{MatchLabels: labels},
					}},
					Containers: []corev1.Container{{
						Name: "web", Image: testbed.DemoImage, ImagePullPolicy: corev1.PullIfNotPresent, Env: WhoEnv(),
						ReadinessProbe: &corev1.Probe{
							PeriodSeconds: 1,
							ProbeHandler:  corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: "/readyz", Port: intstr.FromInt32(8080)}},
						},
					}},
				},
			},
		},
	}
}

// WhoEnv returns the variables that give the web app its pod and node names.
func WhoEnv() []corev1.EnvVar {
	var env []corev1.EnvVar
	for _, v := range [][2]string{{"POD", "metadata.name"}, {"NODE", "spec.nodeName"}} {
		env = append(env, corev1.EnvVar{Name: v[0], ValueFrom: &corev1.EnvVarSource{
			FieldRef: &corev1.ObjectFieldSelector{FieldPath: v[1]},
		}})
	}
	return env
}

// Scale sets the replicas of a Deployment.
func (s *Space) Scale(ctx context.Context, via, name string, replicas int) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	_, err = c.AppsV1().Deployments(s.Name).Patch(ctx, name, types.MergePatchType,
		fmt.Appendf(nil, `{"spec":{"replicas":%d}}`, replicas), metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("scale %s on %s: %w", name, via, err)
	}
	return nil
}

// substituted is the annotation of a pod that its owner does not count, because it has a substitute.
const substituted = "moot.local/substituted"

// Pods lists the pods that a workload counts as its replicas.
func (s *Space) Pods(ctx context.Context, via, name string) ([]corev1.Pod, error) {
	c, err := s.Client(via)
	if err != nil {
		return nil, err
	}
	all, err := c.CoreV1().Pods(s.Name).List(ctx, metav1.ListOptions{LabelSelector: "app=" + name})
	if err != nil {
		return nil, fmt.Errorf("list pods of %s on %s: %w", name, via, err)
	}
	return slices.DeleteFunc(all.Items, func(p corev1.Pod) bool {
		return p.DeletionTimestamp != nil || p.Annotations[substituted] != "" || p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded
	}), nil
}

func Ready(p corev1.Pod) bool {
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// settled returns an error unless a Deployment has exactly its desired pods, all ready and on the
// given nodes, and its status agrees.
func (s *Space) settled(ctx context.Context, via, name string, nodes []string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	d, err := c.AppsV1().Deployments(s.Name).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("read deployment %s on %s: %w", name, via, err)
	}
	want := int(*d.Spec.Replicas)
	pods, err := s.Pods(ctx, via, name)
	if err != nil {
		return err
	}
	well := 0
	for _, p := range pods {
		if Ready(p) && slices.Contains(nodes, p.Spec.NodeName) {
			well++
		}
	}
	if len(pods) != want || well != want {
		return fmt.Errorf("%s on %s: %d pods, %d of them ready on %s, want %d: %s",
			name, via, len(pods), well, strings.Join(nodes, " "), want, Describe(pods))
	}
	if st := d.Status; st.ObservedGeneration < d.Generation || int(st.Replicas) != want || int(st.AvailableReplicas) != want {
		return fmt.Errorf("%s on %s: generation %d, status %+v", name, via, d.Generation, st)
	}
	return nil
}

func Describe(pods []corev1.Pod) string {
	var out []string
	for _, p := range pods {
		state := string(p.Status.Phase)
		if Ready(p) {
			state = "ready"
		}
		out = append(out, fmt.Sprintf("%s on %s %s", p.Name, p.Spec.NodeName, state))
	}
	return strings.Join(out, ", ")
}

// Settle waits until a Deployment is settled on the given nodes.
func (s *Space) Settle(ctx context.Context, via, name string, nodes []string) error {
	return s.Eventually(ctx, "deployment "+name, func(ctx context.Context) error {
		return s.settled(ctx, via, name, nodes)
	})
}

// Exists reports whether an object already existed. A request that failed for the client may still
// have been applied.
func Exists(err error) bool {
	status := apierrors.APIStatus(nil)
	return errors.As(err, &status) && status.Status().Reason == metav1.StatusReasonAlreadyExists
}

// Missing reports whether the requested object does not exist.
func Missing(err error) bool {
	status := apierrors.APIStatus(nil)
	return errors.As(err, &status) && status.Status().Reason == metav1.StatusReasonNotFound
}

// OutOfService waits until no EndpointSlice on via has a ready endpoint on victim.
func (s *Space) OutOfService(ctx context.Context, via, victim, name string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	what := fmt.Sprintf("%s out of the Service on %s", victim, via)
	return s.Every(ctx, 50*time.Millisecond, what, func(ctx context.Context) error {
		slices, err := c.DiscoveryV1().EndpointSlices(s.Name).List(ctx, metav1.ListOptions{
			LabelSelector: discoveryv1.LabelServiceName + "=" + name,
		})
		if err != nil {
			return err
		}
		for _, slice := range slices.Items {
			for _, e := range slice.Endpoints {
				if e.NodeName != nil && *e.NodeName == victim && (e.Conditions.Ready == nil || *e.Conditions.Ready) {
					return fmt.Errorf("%v is ready", e.Addresses)
				}
			}
		}
		return nil
	})
}

// Rejoin adds a node that has left as a new machine with the same name.
func (b *Bed) Rejoin(ctx context.Context, node string) error {
	if err := b.Wipe(ctx, node); err != nil {
		return err
	}
	began := time.Now()
	if err := b.Start(ctx, node); err != nil {
		return err
	}
	b.Printf("%s joined as a new machine in %s", node, Seconds(time.Since(began)))
	return b.LoadWebImage(ctx)
}

// DeployOn deploys an app whose only pod prefers a node.
func (s *Space) DeployOn(ctx context.Context, via, name, node string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	d := Deployment(name, map[string]string{"app": name}, 1)
	d.Spec.Template.Spec.Affinity = PreferNode(node)
	if _, err := c.AppsV1().Deployments(s.Name).Create(ctx, d, metav1.CreateOptions{}); err != nil && !Exists(err) {
		return fmt.Errorf("deploy %s on %s: %w", name, via, err)
	}
	return s.Eventually(ctx, name+" on "+node, func(ctx context.Context) error { return s.settled(ctx, via, name, []string{node}) })
}

const (
	PolicyAnnotation = "moot.local/partition-policy"
	// ManyRetries keeps a Job from failing when faults end its containers.
	ManyRetries = 1000
)

func PreferNode(node string) *corev1.Affinity {
	return &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
		PreferredDuringSchedulingIgnoredDuringExecution: []corev1.PreferredSchedulingTerm{{Weight: 100, Preference: corev1.NodeSelectorTerm{
			MatchExpressions: []corev1.NodeSelectorRequirement{{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{node}}},
		}}},
	}}
}

// WantValues checks the values of ConfigMaps; "" means absent.
func (s *Space) WantValues(ctx context.Context, via string, want map[string]string) error {
	for name, is := range want {
		data, err := s.Data(ctx, via, name)
		if err != nil || data["is"] != is {
			return fmt.Errorf("%s on %s is %v, want %q, %w", name, via, data, is, err)
		}
	}
	return nil
}

// BeginFrom makes a node leave and start a new cluster from a backup on its disk.
func (s *Space) BeginFrom(ctx context.Context, node, file string) error {
	if _, err := s.On(ctx, node, nil, "moot", "leave"); err != nil {
		return err
	}
	began := time.Now()
	if _, err := s.On(ctx, node, nil, "sh", "-c", "rm -rf /var/lib/moot/* && moot restore "+file); err != nil {
		return err
	}
	err := s.Eventually(ctx, "the daemon that left is gone", func(ctx context.Context) error { return s.StartOnly(ctx, node) })
	if err != nil {
		return err
	}
	if err := s.WaitReady(ctx, node); err != nil {
		return err
	}
	s.Printf("a new cluster on %s in %s", node, Seconds(time.Since(began)))
	if err := s.LoadWebImage(ctx); err != nil {
		return err
	}
	m, err := s.Membership(ctx, node)
	if err != nil {
		return err
	}
	if len(m.Members) != 1 || m.Leader != node {
		return fmt.Errorf("the new cluster is not separate: %+v", m)
	}
	return nil
}
