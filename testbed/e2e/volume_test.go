package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// A claim is bound when its first pod appears and outlives that pod. Its files are deleted with it.
func TestPersistentVolumeClaim(t *testing.T) {
	t.Parallel()
	s := newSpace(t)
	s.apply(`
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 5Mi}}}
`)
	s.eventually("the claim waits for a consumer", func() error {
		if out := s.kubectl("get", "events", "-o", "jsonpath={.items[*].reason}"); out == "" {
			return fmt.Errorf("no event")
		}
		return nil
	})
	equal(t, "phase before the first pod", s.field("pvc/data", ".status.phase"), "Pending")
	const writer = `
apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  restartPolicy: Never
  containers: [{name: web, image: $IMAGE, args: %s, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
`
	s.apply(fmt.Sprintf(writer, "writer", `[write, /data/f, "kept"]`))
	s.wait("jsonpath={.status.phase}=Succeeded", "pod/writer")
	equal(t, "phase after", s.field("pvc/data", ".status.phase"), "Bound")
	s.kubectl("delete", "pod", "writer")
	s.apply(fmt.Sprintf(writer, "reader", `[cat, /data/f]`))
	s.wait("jsonpath={.status.phase}=Succeeded", "pod/reader")
	equal(t, "what the second pod reads", s.kubectl("logs", "reader"), "kept")

	volume := s.field("pvc/data", ".spec.volumeName")
	path := s.field("pv/"+volume, ".spec.local.path")
	if path == "" {
		path = s.field("pv/"+volume, ".spec.hostPath.path")
	}
	equal(t, "the file on the node", shell(t, "cat '"+path+"/f'"), "kept")
	s.kubectl("delete", "pod", "reader")
	s.kubectl("delete", "pvc", "data")
	s.eventually("the volume is gone", func() error {
		if out := s.kubectl("get", "pv", volume, "--ignore-not-found", "-o", "name"); out != "" {
			return fmt.Errorf("still there: %s", out)
		}
		return nil
	})
	s.eventually("its files are gone", func() error {
		_, err := tryOn(t.Context(), "", "test", "!", "-e", path)
		return err
	})
}

// A class may bind its claims before a pod exists. A claim that no node can serve gets an
// explanation. A volume that is deleted before its claim loses its data.
func TestImmediateVolume(t *testing.T) {
	t.Parallel()
	s := newSpace(t)
	s.apply(`
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $NS}
provisioner: moot/local-path
volumeBindingMode: Immediate
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: $NS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 5Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec: {storageClassName: $NS, accessModes: [ReadWriteMany], resources: {requests: {storage: 5Mi}}}
`)
	defer s.kubectl("delete", "storageclass", s.name)
	s.wait("jsonpath={.status.phase}=Bound", "pvc/data")
	s.eventually("an Event explains why the shared claim waits", func() error {
		out := s.kubectl("get", "events", "--field-selector", "involvedObject.name=shared,type=Warning", "-o", "jsonpath={.items[*].message}")
		if !strings.Contains(out, "access mode ReadWriteMany") {
			return fmt.Errorf("events: %q", out)
		}
		return nil
	})

	volume := s.field("pvc/data", ".spec.volumeName")
	path := s.field("pv/"+volume, ".spec.local.path")
	shell(t, "echo kept > '"+path+"/f'")
	s.kubectl("delete", "pv", volume, "--wait=false")
	s.kubectl("delete", "pvc", "data")
	s.wait("delete", "pv/"+volume)
	_, err := tryOn(t.Context(), "", "test", "!", "-e", path)
	if err != nil {
		t.Errorf("its files are still there: %v", err)
	}
}
