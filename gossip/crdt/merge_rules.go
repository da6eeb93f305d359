package crdt

import (
	"slices"
	"strings"
)

// This file holds the merge rules for fields that must not come from different writes, because the
// mix would be invalid or meaningless. A write that changes one field of a group counts as a write
// of the whole group. To add a rule, add a group to groupsOf and a script to testdata/groups.txt.

// groupsOf returns the field groups of a kind. Each group is a list of dotted paths.
func groupsOf(group, kind string) [][]string {
	switch group + "/" + kind {
	case "/Pod":
		// The pod's node, and the status that the kubelet on that node reports.
		return [][]string{{"spec.nodeName", "status.phase", "status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs",
			"status.startTime", "status.containerStatuses", "status.initContainerStatuses", "status.ephemeralContainerStatuses"}}
	case "/Service":
		return [][]string{{"spec.type", "spec.clusterIP", "spec.clusterIPs", "spec.ports", "spec.ipFamilies", "spec.ipFamilyPolicy",
			"spec.externalName", "spec.externalIPs", "spec.externalTrafficPolicy", "spec.internalTrafficPolicy", "spec.healthCheckNodePort",
			"spec.loadBalancerIP", "spec.loadBalancerClass", "spec.loadBalancerSourceRanges", "spec.allocateLoadBalancerNodePorts",
			"spec.sessionAffinity", "spec.sessionAffinityConfig"}}
	case "/PersistentVolume":
		return [][]string{{"spec.claimRef", "status"}}
	case "/PersistentVolumeClaim":
		return [][]string{{"spec.volumeName", "status"}}
	case "/Node":
		return [][]string{{"spec.podCIDR", "spec.podCIDRs"}}
	case "/Namespace":
		return [][]string{{"metadata.deletionTimestamp", "status.phase"}}
	case "apps/Deployment":
		return [][]string{{"spec.selector", "spec.template.metadata.labels"}, {"spec.minReadySeconds", "spec.progressDeadlineSeconds"}}
	case "apps/ReplicaSet", "apps/DaemonSet", "apps/StatefulSet", "/ReplicationController":
		return [][]string{{"spec.selector", "spec.template.metadata.labels"}}
	case "batch/Job":
		return [][]string{
			{"spec.selector", "spec.manualSelector", "spec.template.metadata.labels"},
			{"spec.completions", "spec.parallelism", "spec.completionMode", "spec.backoffLimit", "spec.backoffLimitPerIndex", "spec.maxFailedIndexes"},
		}
	case "batch/CronJob":
		return [][]string{
			{"spec.jobTemplate.spec.selector", "spec.jobTemplate.spec.manualSelector", "spec.jobTemplate.spec.template.metadata.labels"},
			{"spec.jobTemplate.spec.completions", "spec.jobTemplate.spec.parallelism", "spec.jobTemplate.spec.completionMode",
				"spec.jobTemplate.spec.backoffLimit", "spec.jobTemplate.spec.backoffLimitPerIndex", "spec.jobTemplate.spec.maxFailedIndexes"},
		}
	case "autoscaling/HorizontalPodAutoscaler":
		return [][]string{{"spec.minReplicas", "spec.maxReplicas"}}
	case "policy/PodDisruptionBudget":
		return [][]string{{"spec.minAvailable", "spec.maxUnavailable"}}
	case "networking.k8s.io/Ingress":
		return [][]string{{"spec.defaultBackend", "spec.rules"}}
	case "apiextensions.k8s.io/CustomResourceDefinition":
		return [][]string{{"spec.versions", "spec.conversion", "status.storedVersions"}, {"spec.names", "status.acceptedNames"}}
	}
	return nil
}

// podTemplate returns the path of the pod spec in a kind, or nil if it has none.
func podTemplate(group, kind string) (specAt []string) {
	switch group + "/" + kind {
	case "/Pod":
		return []string{"spec"}
	case "apps/Deployment", "apps/ReplicaSet", "apps/DaemonSet", "apps/StatefulSet", "/ReplicationController", "batch/Job":
		return []string{"spec", "template", "spec"}
	case "batch/CronJob":
		return []string{"spec", "jobTemplate", "spec", "template", "spec"}
	case "/PodTemplate":
		return []string{"template", "spec"}
	}
	return nil
}

// applyMergeRules extends p by all fields that must change together with the fields in p.
func applyMergeRules(p *paths, old, now *node, apiVersion, kind string) {
	group, _, found := strings.Cut(apiVersion, "/")
	if !found {
		group = ""
	}
	if at := podTemplate(group, kind); at != nil {
		groupPodSpec(p, old, now, at)
	}
	for _, places := range groupsOf(group, kind) {
		addGroup(p, places)
	}
	addGroup(p, []string{"metadata.deletionTimestamp", "metadata.deletionGracePeriodSeconds"})
	switch group + "/" + kind {
	case "/ConfigMap":
		groupConfigMapKeys(p)
	case "/Secret":
		if t := now.get("type").text(); t != "Opaque" && t != "" {
			addGroup(p, []string{"type", "data"}) // a certificate and its key must match
		}
	}
}

func addGroup(p *paths, places []string) {
	all := make([][]string, len(places))
	touched := false
	for i, place := range places {
		all[i] = strings.Split(place, ".")
		touched = touched || p.touches(all[i])
	}
	for _, members := range all {
		if touched {
			p.setWholeAt(members)
		}
	}
}

// groupConfigMapKeys groups equal keys of a ConfigMap's data and binaryData, because a key may be
// in only one of them.
func groupConfigMapKeys(p *paths) {
	for _, pair := range [][2]string{{"data", "binaryData"}, {"binaryData", "data"}} {
		i, ok := findChild(p.children, pair[0])
		if !ok || p.children[i].at.form != formFields {
			continue
		}
		for _, k := range slices.Clone(p.children[i].at.children) {
			p.setWholeAt([]string{pair[1], k.name})
		}
	}
}

// Fields of a pod spec and of a container that can change independently of all others.
var (
	independentPodFields = []string{"nodeSelector", "tolerations", "affinity", "topologySpreadConstraints", "terminationGracePeriodSeconds",
		"schedulerName", "ephemeralContainers", "imagePullSecrets", "hostAliases", "enableServiceLinks", "activeDeadlineSeconds", "nodeName"}
	independentContainerFields = []string{"image", "imagePullPolicy", "command", "args", "workingDir", "env", "envFrom", "resources",
		"terminationMessagePath", "terminationMessagePolicy", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle", "ports"}
)

// groupPodSpec decides whether a change to a pod spec can be mixed with another write. That is safe
// for the independent fields, and for a new volume with its mounts. Any other change counts as a
// write of the whole spec, because the parts of a spec refer to each other by name.
func groupPodSpec(p *paths, old, now *node, specAt []string) {
	spec := p
	for _, name := range specAt {
		i, ok := findChild(spec.children, name)
		if !ok || spec.form != formFields {
			return
		}
		spec = spec.children[i].at
	}
	if spec.whole || spec.form != formFields {
		return
	}
	if !isIndependentPodSpecChange(spec, old.at(specAt...), now.at(specAt...)) {
		if len(specAt) > 1 {
			spec.setWhole()
			return
		}
		_, bound := findChild(spec.children, "nodeName")
		for _, name := range memberNames(old.at(specAt...), now.at(specAt...)) {
			if name != "nodeName" || bound {
				spec.setWholeAt([]string{name})
			}
		}
		return
	}
	groupContainerNames(spec)
}

func memberNames(nodes ...*node) []string {
	var names []string
	for _, n := range nodes {
		if n == nil {
			continue
		}
		for _, m := range n.members {
			names = append(names, m.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func isIndependentPodSpecChange(spec *paths, old, now *node) bool {
	if spec.marked {
		return false
	}
	for _, k := range spec.children {
		switch {
		case slices.Contains(independentPodFields, k.name):
		case k.name == "volumes":
			for _, v := range k.at.children {
				if k.at.whole || childValue(old.get("volumes"), k.at.form, v.name) != nil {
					return false // a volume is removed or changed
				}
			}
			if k.at.whole {
				return false
			}
		case k.name == "containers" || k.name == "initContainers":
			if k.at.whole {
				return false
			}
			for _, c := range k.at.children {
				if c.at.whole && k.name == "containers" && childValue(now.get(k.name), k.at.form, c.name) == nil {
					return false // the other side may remove the last container
				}
				if !isIndependentContainerChange(c.at, childValue(old.get(k.name), k.at.form, c.name), childValue(now.get(k.name), k.at.form, c.name), old) {
					return false
				}
			}
		default:
			return false
		}
	}
	return true
}

// isIndependentContainerChange reports whether a change to a container is safe to mix with changes
// to the rest of the pod spec.
func isIndependentContainerChange(p *paths, old, now, oldSpec *node) bool {
	if now == nil {
		return true // the container is removed together with its mounts
	}
	if now.at("resources", "claims") != nil || now.get("volumeDevices") != nil {
		return false
	}
	mounts := now.get("volumeMounts")
	if mounts != nil && !mountsOnlyNewVolumes(old.get("volumeMounts"), mounts, oldSpec) {
		return false
	}
	if p.whole {
		return old == nil
	}
	for _, k := range p.children {
		if k.name != "volumeMounts" && !slices.Contains(independentContainerFields, k.name) {
			return false
		}
	}
	return true
}

// mountsOnlyNewVolumes reports whether all new mounts refer to new volumes. No concurrent write can
// have removed those.
func mountsOnlyNewVolumes(old, now, oldSpec *node) bool {
	volumes, ok := itemNames(oldSpec.get("volumes"), formKeyed+"name")
	if !ok {
		return false
	}
	for _, m := range now.items {
		same := func(o *node) bool { return o.equal(m) }
		if old != nil && slices.ContainsFunc(old.items, same) {
			continue
		}
		name := string(append(append([]byte{'['}, quoted(m.get("name").text()).raw...), ']'))
		if slices.Contains(volumes, name) {
			return false
		}
	}
	return true
}

// groupContainerNames marks the name of an added or removed container as written in both containers
// and initContainers, because a name may be in only one of them.
func groupContainerNames(spec *paths) {
	lists := []string{"containers", "initContainers"}
	for i, name := range lists {
		at, ok := findChild(spec.children, name)
		if !ok {
			continue
		}
		for _, c := range slices.Clone(spec.children[at].at.children) {
			if c.at.whole {
				other := spec.child(formFields, lists[1-i])
				if !other.whole {
					other.child(formKeyed+"name", c.name).setWhole()
				}
			}
		}
	}
}
