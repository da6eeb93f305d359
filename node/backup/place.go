package backup

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// Verdict is the decision on one key of a backup.
type Verdict int

// The verdicts of [Place].
const (
	Skip   Verdict = iota // it is not restored, such as the state of machines and controllers
	Same                  // it exists unchanged
	Add                   // it is missing
	Change                // it differs
)

// machineKeys are the prefixes of keys that describe machines. They are not restored.
var machineKeys = []string{
	"/moot/", "/registry/minions/", "/registry/csinodes/", "/registry/volumeattachments/", "/registry/resourceslices/",
}

// removedMachines is the prefix of the machines that were removed from the cluster.
const removedMachines = "/moot/removed/"

// Place decides what to write for one key of a backup. saved is the value in the backup, and
// current is the value in the store or nil.
//
// An existing object keeps its UID, owners and status, and gets the rest from the backup. A missing
// object is restored with its old UID, because other objects refer to it. A PersistentVolumeClaim
// or PersistentVolume whose binding has changed is left alone. A missing pod without a controller
// is restored as a new pod with the given uid, and is scheduled again.
func Place(key string, saved, current []byte, uid string) ([]byte, Verdict) {
	if strings.HasPrefix(key, removedMachines) && current == nil { // they stay locked out
		return saved, Add
	}
	if slices.ContainsFunc(machineKeys, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
		return nil, Skip
	}
	object, ok := decodeObject(saved)
	switch {
	case current != nil && bytes.Equal(saved, current):
		return nil, Same
	case !ok && current == nil:
		return saved, Add
	case !ok:
		return saved, Change
	case object.isRecreated(key) || object.metadata["deletionTimestamp"] != nil:
		return nil, Skip
	case strings.HasPrefix(key, "/registry/pods/"):
		if current != nil || !object.renewPod(uid) {
			return nil, Skip
		}
		return object.encode(), Add
	case current == nil:
		return saved, Add
	}
	present, ok := decodeObject(current)
	if !ok {
		return saved, Change
	}
	if present.metadata["deletionTimestamp"] != nil || !object.sameBinding(present, key) {
		return nil, Skip
	}
	return object.replace(present)
}

// UID returns the UID of an object, or "" if value is not an object.
func UID(value []byte) string {
	object, _ := decodeObject(value)
	uid, _ := object.metadata["uid"].(string)
	return uid
}

// WithOwners updates the owner references of an object from a backup. now maps the old UIDs of
// recreated owners to their current UIDs. Without this, the garbage collector would delete the
// restored object. If nothing changes, WithOwners returns value itself.
func WithOwners(value []byte, now map[string]string) []byte {
	if len(now) == 0 {
		return value
	}
	object, _ := decodeObject(value)
	owners, _ := object.metadata["ownerReferences"].([]any)
	changed := false
	for _, owner := range owners {
		fields, _ := owner.(map[string]any)
		uid, _ := fields["uid"].(string)
		if other, ok := now[uid]; ok {
			fields["uid"], changed = other, true
		}
	}
	if !changed {
		return value
	}
	return object.encode()
}

// Token returns the token in a service account token Secret, or "" for any other value.
func Token(value []byte) string {
	if !bytes.Contains(value, []byte("service-account-token")) {
		return "" // avoids decoding all other objects
	}
	var secret struct {
		Kind, Type string
		Data       map[string][]byte
	}
	if json.Unmarshal(value, &secret) != nil || secret.Kind != "Secret" || secret.Type != tokenType {
		return ""
	}
	return string(secret.Data["token"])
}

const tokenType = "kubernetes.io/service-account-token"

// WithoutToken removes the token and CA certificate from a service account token Secret, so that
// the token controller issues new ones. It returns other values unchanged.
func WithoutToken(value []byte) []byte {
	object, _ := decodeObject(value)
	if object.fields["kind"] != "Secret" || object.fields["type"] != tokenType {
		return value
	}
	data, _ := object.fields["data"].(map[string]any)
	delete(data, "token")
	delete(data, "ca.crt")
	return object.encode()
}

// storedObject is a decoded Kubernetes object. Numbers keep their original text.
type storedObject struct {
	fields   map[string]any
	metadata map[string]any
}

func decodeObject(value []byte) (storedObject, bool) {
	decoder := json.NewDecoder(bytes.NewReader(value))
	decoder.UseNumber()
	var o storedObject
	if decoder.Decode(&o.fields) != nil || o.fields["apiVersion"] == nil {
		return storedObject{}, false
	}
	var ok bool
	o.metadata, ok = o.fields["metadata"].(map[string]any)
	return o, ok
}

func (o storedObject) encode() []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if encoder.Encode(o.fields) != nil {
		return nil // cannot happen: the fields were decoded from JSON
	}
	return bytes.TrimSpace(out.Bytes())
}

// isRecreated reports whether a controller or a kubelet recreates the object.
func (o storedObject) isRecreated(key string) bool {
	labels, _ := o.metadata["labels"].(map[string]any)
	annotations, _ := o.metadata["annotations"].(map[string]any)
	switch {
	case strings.HasPrefix(key, "/registry/pods/"):
		owners, _ := o.metadata["ownerReferences"].([]any)
		return annotations["kubernetes.io/config.mirror"] != nil || slices.ContainsFunc(owners, func(owner any) bool {
			fields, _ := owner.(map[string]any)
			return fields["controller"] == true
		})
	case key == "/registry/services/endpoints/default/kubernetes", // where the API servers are
		strings.HasPrefix(key, "/registry/endpointslices/default/") && labels["kubernetes.io/service-name"] == "kubernetes":
		return true
	case key == "/registry/configmaps/kube-system/extension-apiserver-authentication", // the CAs may have been rotated since
		strings.HasPrefix(key, "/registry/configmaps/") && strings.HasSuffix(key, "/kube-root-ca.crt"):
		return true
	case strings.HasPrefix(key, "/registry/endpointslices/"):
		by, _ := labels["endpointslice.kubernetes.io/managed-by"].(string)
		return strings.HasSuffix(by, ".k8s.io")
	case strings.HasPrefix(key, "/registry/services/endpoints/"):
		return labels["endpoints.kubernetes.io/managed-by"] != nil
	}
	return false
}

// renewPod turns the object into a new, unscheduled pod. It returns false if the pod had
// terminated.
func (o storedObject) renewPod(uid string) bool {
	status, _ := o.fields["status"].(map[string]any)
	if phase := status["phase"]; phase == "Succeeded" || phase == "Failed" {
		return false
	}
	renewed := map[string]any{"phase": "Pending"}
	if class, ok := status["qosClass"]; ok {
		renewed["qosClass"] = class
	}
	o.fields["status"], o.metadata["uid"] = renewed, uid
	if spec, ok := o.fields["spec"].(map[string]any); ok {
		delete(spec, "nodeName")
	}
	return true
}

// sameBinding reports whether a PersistentVolumeClaim or PersistentVolume has the same binding as the
// present object. It is true for all other kinds. Restoring an older binding would release the
// current volume, which would then be deleted with its data.
func (o storedObject) sameBinding(present storedObject, key string) bool {
	var field string
	switch {
	case strings.HasPrefix(key, "/registry/persistentvolumeclaims/"):
		field = "volumeName"
	case strings.HasPrefix(key, "/registry/persistentvolumes/"):
		field = "claimRef"
	default:
		return true
	}
	then, _ := o.fields["spec"].(map[string]any)
	now, _ := present.fields["spec"].(map[string]any)
	return reflect.DeepEqual(then[field], now[field])
}

// replace returns the value that replaces an existing object. It keeps the current owners: a recreated
// owner has a new UID, and an object whose owner is missing gets deleted.
func (o storedObject) replace(present storedObject) ([]byte, Verdict) {
	for _, name := range []string{"uid", "creationTimestamp", "generation", "ownerReferences"} {
		keep(o.metadata, present.metadata, name)
	}
	keep(o.fields, present.fields, "status")
	managed := o.metadata["managedFields"]
	keep(o.metadata, present.metadata, "managedFields")
	if bytes.Equal(o.encode(), present.encode()) {
		return nil, Same
	}
	o.metadata["managedFields"] = managed
	if managed == nil {
		delete(o.metadata, "managedFields")
	}
	if generation, ok := o.metadata["generation"].(json.Number); ok {
		if n, err := generation.Int64(); err == nil {
			o.metadata["generation"] = n + 1 // makes its controller reconcile it
		}
	}
	return o.encode(), Change
}

func keep(into, from map[string]any, name string) {
	if value, ok := from[name]; ok {
		into[name] = value
	} else {
		delete(into, name)
	}
}
