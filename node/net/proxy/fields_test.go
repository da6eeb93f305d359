package proxy

import (
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/diff"
)

// The data planes rely on getting whole objects (see balance/fields_test.go). If one of these steps
// starts to drop fields, this test shows which.
func TestFiltersKeepEveryField(t *testing.T) {
	check := func(step string, got any, want runtime.Object) {
		t.Helper()
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s changes fields that the data plane may need:\n%s", step, diff.Diff(want, got))
		}
	}
	service, slice := &corev1.Service{}, &discoveryv1.EndpointSlice{}
	fill(reflect.ValueOf(service).Elem())
	fill(reflect.ValueOf(slice).Elem())
	for _, obj := range []runtime.Object{service, slice} {
		got, err := trimManagedFields(obj.DeepCopyObject())
		if err != nil {
			t.Fatal(err)
		}
		check("the informers' transform", got, obj)
	}

	service.Spec.Ports[0].Protocol, service.Spec.HealthCheckNodePort = corev1.ProtocolSCTP, 0
	slice.Ports[0].Protocol = new(corev1.ProtocolSCTP)
	check("sctpService", sctpService(service.DeepCopy()), service)
	check("sctpSlice", sctpSlice(slice.DeepCopy()), slice)

	want := service.DeepCopy()
	want.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{} // its only address lacks the port
	check("withCompleteIngress", withCompleteIngress(service), want)

	filter := newReachabilityFilter(nil, nil, nil)
	filter.setUnreachable(map[string]Reachability{nodeOf(&slice.Endpoints[0]): Dead})
	got := filter.filterLocked(&sliceGroup{}, slice, 0)
	got.Endpoints[0].Conditions.Ready, got.Endpoints[0].Conditions.Serving = new(true), new(true)
	check("reachabilityFilter", got, slice)
}

// fill sets every field except for the embedded metadata.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() && !field.Anonymous {
				fill(value)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.SetInt(1)
	}
}
