package balance

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/kubernetes/pkg/proxy/healthcheck"
)

// objects is the API input of the data plane for one Service.
type objects struct {
	Service *corev1.Service
	Slice   *discoveryv1.EndpointSlice
}

func (o objects) clone() objects { return objects{o.Service.DeepCopy(), o.Slice.DeepCopy()} }

// support describes how the data plane treats one API field. Set either ignored or edit.
type support struct {
	ignored   string        // why the field does not matter here
	edit      func(objects) // changes only this field, in a way that must reach the kernel
	setUp     func(objects) // prepares the objects, if the field matters only in some states
	immutable bool          // the API rejects updates of the field
}

// apiFields lists every field of Service and EndpointSlice, except for their metadata.
func apiFields() map[string]support {
	const (
		bySlices = "the EndpointSlice controller applies it"
		byDNS    = "only DNS uses it"
		forUsers = "information for users and other controllers"
	)
	draining := func(o objects) {
		for i := range o.Slice.Endpoints {
			c := &o.Slice.Endpoints[i].Conditions
			c.Ready, c.Terminating = new(false), new(true)
		}
	}
	withoutNodeHints := func(o objects) {
		for _, e := range o.Slice.Endpoints {
			e.Hints.ForNodes[0].Name = "n3"
		}
	}
	ingress := func(o objects) *corev1.LoadBalancerIngress { return &o.Service.Status.LoadBalancer.Ingress[0] }
	return map[string]support{
		"Service.Spec.Type":                {edit: func(o objects) { o.Service.Spec.Type = corev1.ServiceTypeExternalName }},
		"Service.Spec.ClusterIP":           {edit: func(o objects) { o.Service.Spec.ClusterIP = corev1.ClusterIPNone }},
		"Service.Spec.ClusterIPs":          {edit: func(o objects) { o.Service.Spec.ClusterIPs[0] = "10.43.0.10" }},
		"Service.Spec.IPFamilies":          {edit: func(o objects) { o.Service.Spec.IPFamilies[0] = corev1.IPv6Protocol }},
		"Service.Spec.ExternalIPs":         {edit: func(o objects) { o.Service.Spec.ExternalIPs = []string{"192.0.2.7"} }},
		"Service.Spec.HealthCheckNodePort": {edit: func(o objects) { o.Service.Spec.HealthCheckNodePort++ }},
		"Service.Spec.SessionAffinity":     {edit: func(o objects) { o.Service.Spec.SessionAffinity = corev1.ServiceAffinityNone }},
		"Service.Spec.SessionAffinityConfig.ClientIP.TimeoutSeconds": {edit: func(o objects) {
			*o.Service.Spec.SessionAffinityConfig.ClientIP.TimeoutSeconds++
		}},
		"Service.Spec.LoadBalancerSourceRanges": {edit: func(o objects) {
			o.Service.Spec.LoadBalancerSourceRanges = []string{"192.0.2.0/24"}
		}},
		"Service.Spec.ExternalTrafficPolicy": {edit: func(o objects) {
			o.Service.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyCluster
		}},
		"Service.Spec.InternalTrafficPolicy": {edit: func(o objects) {
			o.Service.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyLocal)
		}},
		"Service.Spec.Selector":                      {ignored: bySlices},
		"Service.Spec.PublishNotReadyAddresses":      {ignored: bySlices},
		"Service.Spec.TrafficDistribution":           {ignored: bySlices + ", as hints"},
		"Service.Spec.ExternalName":                  {ignored: byDNS},
		"Service.Spec.IPFamilyPolicy":                {ignored: "the API server turns it into IPFamilies"},
		"Service.Spec.AllocateLoadBalancerNodePorts": {ignored: "the API server turns it into NodePort"},
		"Service.Spec.LoadBalancerIP":                {ignored: "a request to the controller that writes the status"},
		"Service.Spec.LoadBalancerClass":             {ignored: "selects the controller that writes the status"},

		"Service.Spec.Ports.Name":        {edit: func(o objects) { o.Service.Spec.Ports[0].Name = "other" }},
		"Service.Spec.Ports.Protocol":    {edit: func(o objects) { o.Service.Spec.Ports[0].Protocol = corev1.ProtocolUDP }},
		"Service.Spec.Ports.Port":        {edit: func(o objects) { o.Service.Spec.Ports[0].Port++ }},
		"Service.Spec.Ports.NodePort":    {edit: func(o objects) { o.Service.Spec.Ports[0].NodePort++ }},
		"Service.Spec.Ports.TargetPort":  {ignored: bySlices},
		"Service.Spec.Ports.AppProtocol": {ignored: forUsers},

		"Service.Status.LoadBalancer.Ingress.IP":             {edit: func(o objects) { ingress(o).IP = "198.51.100.2" }},
		"Service.Status.LoadBalancer.Ingress.IPMode":         {edit: func(o objects) { ingress(o).IPMode = new(corev1.LoadBalancerIPModeProxy) }},
		"Service.Status.LoadBalancer.Ingress.Ports.Port":     {edit: func(o objects) { ingress(o).Ports[0].Port++ }},
		"Service.Status.LoadBalancer.Ingress.Ports.Protocol": {edit: func(o objects) { ingress(o).Ports[0].Protocol = corev1.ProtocolUDP }},
		"Service.Status.LoadBalancer.Ingress.Ports.Error":    {edit: func(o objects) { ingress(o).Ports[0].Error = new("example.com/Taken") }},
		"Service.Status.LoadBalancer.Ingress.Hostname":       {ignored: "clients resolve it; frontends need an address"},
		"Service.Status.Conditions":                          {ignored: forUsers},

		"Slice.AddressType":       {immutable: true, edit: func(o objects) { o.Slice.AddressType = discoveryv1.AddressTypeFQDN }},
		"Slice.Ports.Name":        {edit: func(o objects) { o.Slice.Ports[0].Name = new("other") }},
		"Slice.Ports.Protocol":    {edit: func(o objects) { o.Slice.Ports[0].Protocol = new(corev1.ProtocolUDP) }},
		"Slice.Ports.Port":        {edit: func(o objects) { *o.Slice.Ports[0].Port++ }},
		"Slice.Ports.AppProtocol": {ignored: forUsers},

		"Slice.Endpoints.Addresses":              {edit: func(o objects) { o.Slice.Endpoints[1].Addresses[0] = "10.42.0.9" }},
		"Slice.Endpoints.NodeName":               {edit: func(o objects) { o.Slice.Endpoints[1].NodeName = new("n1") }},
		"Slice.Endpoints.Conditions.Ready":       {edit: func(o objects) { o.Slice.Endpoints[1].Conditions.Ready = new(false) }},
		"Slice.Endpoints.Conditions.Serving":     {setUp: draining, edit: func(o objects) { o.Slice.Endpoints[1].Conditions.Serving = new(false) }},
		"Slice.Endpoints.Conditions.Terminating": {setUp: draining, edit: func(o objects) { o.Slice.Endpoints[1].Conditions.Terminating = new(false) }},
		"Slice.Endpoints.Hints.ForNodes.Name":    {edit: func(o objects) { o.Slice.Endpoints[1].Hints.ForNodes[0].Name = "n2" }},
		"Slice.Endpoints.Hints.ForZones.Name":    {setUp: withoutNodeHints, edit: func(o objects) { o.Slice.Endpoints[1].Hints.ForZones[0].Name = "b" }},
		"Slice.Endpoints.Zone":                   {ignored: bySlices + ", as hints"},
		"Slice.Endpoints.Hostname":               {ignored: byDNS},
		"Slice.Endpoints.TargetRef":              {ignored: forUsers},
		"Slice.Endpoints.DeprecatedTopology":     {ignored: "replaced by NodeName and Zone"},
	}
}

// exampleObjects returns a LoadBalancer Service that uses most features, with one local and one
// remote endpoint. Nested structs must be set here, or their fields count as one.
func exampleObjects() objects {
	o := objects{Slice: slice(corev1.ProtocolTCP, "n1 zone=a", "n2 zone=a")}
	o.Service = web(func(s *corev1.ServiceSpec) {
		s.Type, s.ExternalTrafficPolicy = corev1.ServiceTypeLoadBalancer, corev1.ServiceExternalTrafficPolicyLocal
		s.Ports[0].NodePort, s.HealthCheckNodePort = 30080, 31000
		s.SessionAffinity = corev1.ServiceAffinityClientIP
		s.SessionAffinityConfig = &corev1.SessionAffinityConfig{ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: new(int32(60))}}
	})
	o.Service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{
		{IP: "198.51.100.1", Ports: []corev1.PortStatus{{Port: 80, Protocol: corev1.ProtocolTCP}}},
	}
	for _, e := range o.Slice.Endpoints {
		e.Hints.ForNodes = []discoveryv1.ForNode{{Name: "n1"}}
	}
	return o
}

// A Kubernetes update that adds a field fails here. See "Add a Service field" in ../README.md.
func TestEveryAPIFieldIsListed(t *testing.T) {
	listed, existing := apiFields(), leafFields(exampleObjects())
	for path := range existing {
		if s := listed[path]; (s.ignored == "") == (s.edit == nil) {
			t.Errorf("%s: support it in plan.go and give it an edit in apiFields, or list it there as ignored", path)
		}
	}
	for path := range listed {
		if existing[path] == nil {
			t.Errorf("%s is in apiFields, but not in exampleObjects", path)
		}
	}
}

func TestSupportedFieldsReachTheKernel(t *testing.T) {
	for path, s := range apiFields() {
		if s.edit == nil {
			continue
		}
		t.Run(path, func(t *testing.T) {
			before := exampleObjects()
			if s.setUp != nil {
				s.setUp(before)
			}
			after := before.clone()
			s.edit(after)
			if changed := changedFields(before, after); !slices.Equal(changed, []string{path}) {
				t.Fatalf("the edit must change only this field, but changes %v", changed)
			}
			want := serve(t, after)
			if serve(t, before).equal(want) {
				t.Fatal("the field has no effect: read it in plan (plan.go) or pass it there from planLocked (proxier.go)")
			}
			if !s.immutable && !serve(t, before, after).equal(want) {
				t.Error("an update of the field is lost: mark the Service as dirty in OnServiceUpdate or takeSlice " +
					"(proxier.go), and compare the result in same (table.go)")
			}
		})
	}
}

func TestIgnoredFieldsHaveNoEffect(t *testing.T) {
	want := serve(t, exampleObjects())
	for path, s := range apiFields() {
		if s.ignored == "" {
			continue
		}
		o := exampleObjects()
		for _, v := range leafFields(o)[path] {
			mutate(v)
		}
		if !serve(t, o).equal(want) {
			t.Errorf("%s is listed as ignored, but has an effect: give it an edit in apiFields", path)
		}
	}
}

// served is the observable output of a proxier.
type served struct {
	kernel      *fakeKernel
	healthPorts []uint16
}

func (a served) equal(b served) bool {
	return maps.EqualFunc(a.kernel.frontends, b.kernel.frontends, same) && slices.Equal(a.healthPorts, b.healthPorts)
}

// serve gives a new proxier the versions of the objects, one after the other.
func serve(t *testing.T, versions ...objects) served {
	t.Helper()
	p, k := running(t, nil)
	for _, f := range p.families {
		f.health = healthcheck.NewFakeServiceHealthServer() // opens no ports
	}
	p.OnTopologyChange(map[string]string{corev1.LabelTopologyZone: "a"})
	var last objects
	for _, o := range versions {
		p.OnServiceUpdate(last.Service, o.Service)
		p.OnEndpointSliceUpdate(last.Slice, o.Slice)
		step(t, p)
		last = o
	}
	return served{k, slices.Collect(maps.Values(p.families[0].ports.HealthCheckNodePorts()))}
}

// leafFields returns the values of each field by its path, one for each element of the lists above it.
func leafFields(o objects) map[string][]reflect.Value {
	packages := []string{reflect.TypeFor[corev1.Service]().PkgPath(), reflect.TypeFor[discoveryv1.EndpointSlice]().PkgPath()}
	nested := func(t reflect.Type) bool { return t.Kind() == reflect.Struct && slices.Contains(packages, t.PkgPath()) }
	out := map[string][]reflect.Value{}
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		switch {
		case nested(v.Type()):
			for field, value := range v.Fields() {
				if !field.Anonymous { // TypeMeta, ObjectMeta
					walk(path+"."+field.Name, value)
				}
			}
		case v.Kind() == reflect.Pointer && !v.IsNil() && nested(v.Type().Elem()):
			walk(path, v.Elem())
		case v.Kind() == reflect.Slice && v.Len() > 0 && nested(v.Type().Elem()):
			for i := range v.Len() {
				walk(path, v.Index(i))
			}
		default:
			out[path] = append(out[path], v)
		}
	}
	walk("Service", reflect.ValueOf(o.Service))
	walk("Slice", reflect.ValueOf(o.Slice))
	return out
}

func changedFields(before, after objects) (paths []string) {
	old := leafFields(before)
	for path, values := range leafFields(after) {
		if !slices.EqualFunc(old[path], values, func(a, b reflect.Value) bool { return reflect.DeepEqual(a.Interface(), b.Interface()) }) {
			paths = append(paths, path)
		}
	}
	return paths
}

// mutate gives v another value.
func mutate(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		mutate(v.Elem())
	case reflect.Struct:
		mutate(v.Field(0))
	case reflect.Slice:
		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
	case reflect.String:
		v.SetString(v.String() + "x")
	case reflect.Bool:
		v.SetBool(!v.Bool())
	default:
		v.SetInt(v.Int() + 1)
	}
}
