package api_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// checkLargeObjects writes and changes objects that fit into etcd as protocol buffers but are much
// larger in JSON. It checks that writing an unchanged object is a no-op.
func checkLargeObjects(t *testing.T, p *plane) {
	t.Helper()
	config := rest.CopyConfig(p.admin)
	config.ContentType = "application/vnd.kubernetes.protobuf" // in JSON the request itself would be too large
	client, err := kubernetes.NewForConfig(config)
	check(t, err)
	maps := client.CoreV1().ConfigMaps("default")
	for name, text := range map[string]string{
		"page":     strings.Repeat("<td>&amp;</td>\n", 700<<10/15),
		"quotes":   strings.Repeat(`"`, 1<<20-1),
		"controls": strings.Repeat("\x1b", 1<<20-1),
	} {
		object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}, Data: map[string]string{"x": text}}
		made, err := maps.Create(t.Context(), object, metav1.CreateOptions{})
		if err != nil {
			t.Errorf("create %s: %v", name, err)
			continue
		}
		same, err := maps.Update(t.Context(), made, metav1.UpdateOptions{})
		check(t, err)
		if same.ResourceVersion != made.ResourceVersion {
			t.Errorf("%s: a no-op update changed the resource version from %s to %s", name, made.ResourceVersion, same.ResourceVersion)
		}
		patched, err := maps.Patch(t.Context(), name, types.MergePatchType, []byte(`{"metadata":{"labels":{"a":"b"}}}`), metav1.PatchOptions{})
		check(t, err)
		if patched.Data["x"] != text || patched.Labels["a"] != "b" {
			t.Errorf("%s has the wrong data or labels after a patch", name)
		}
		check(t, maps.Delete(t.Context(), name, metav1.DeleteOptions{}))
	}
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "large"}, Data: map[string][]byte{"x": make([]byte, corev1.MaxSecretSize)}}
	_, err = client.CoreV1().Secrets("default").Create(t.Context(), secret, metav1.CreateOptions{})
	check(t, err)
}
