package volume

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
)

// isReady reports whether a node's Ready condition is True.
func isReady(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// isCoordinator reports whether the named node is the active coordinator: the first ready node by
// name. Each side of a partition has one. Two at a time do no harm.
func isCoordinator(name string, nodes []*corev1.Node) bool {
	first := ""
	for _, node := range nodes {
		if isReady(node) && (first == "" || node.Name < first) {
			first = node.Name
		}
	}
	return name == first
}

// toDelete reports whether a volume is released and its data must be deleted.
func toDelete(pv *corev1.PersistentVolume) bool {
	return pv.Status.Phase == corev1.VolumeReleased && pv.Spec.PersistentVolumeReclaimPolicy == corev1.PersistentVolumeReclaimDelete
}

// chooseNode picks the node for a claim with immediate binding. Among the schedulable nodes that
// the class allows, it picks the one with the fewest volumes.
func chooseNode(class *storagev1.StorageClass, nodes []*corev1.Node, volumes []*corev1.PersistentVolume) (string, error) {
	used := map[string]int{}
	for _, pv := range volumes {
		if pv.Annotations[provisionedBy] == Name {
			used[nodeOf(pv)]++
		}
	}
	allowed, err := allowedBy(class)
	if err != nil {
		return "", err
	}
	var able []*corev1.Node
	for _, node := range nodes {
		if isReady(node) && !node.Spec.Unschedulable && !repels(node) && allowed(node) {
			able = append(able, node)
		}
	}
	if len(able) == 0 {
		return "", errors.New("no node that the StorageClass allows is ready and takes pods")
	}
	return slices.MinFunc(able, func(a, b *corev1.Node) int {
		return cmp.Or(cmp.Compare(used[a.Name], used[b.Name]), strings.Compare(a.Name, b.Name))
	}).Name, nil
}

func repels(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
}

// allowedBy evaluates a class's allowedTopologies.
func allowedBy(class *storagev1.StorageClass) (func(*corev1.Node) bool, error) {
	if len(class.AllowedTopologies) == 0 {
		return func(*corev1.Node) bool { return true }, nil
	}
	var selector corev1.NodeSelector
	for _, topology := range class.AllowedTopologies {
		var term corev1.NodeSelectorTerm
		for _, e := range topology.MatchLabelExpressions {
			term.MatchExpressions = append(term.MatchExpressions, corev1.NodeSelectorRequirement{
				Key: e.Key, Operator: corev1.NodeSelectorOpIn, Values: e.Values,
			})
		}
		selector.NodeSelectorTerms = append(selector.NodeSelectorTerms, term)
	}
	matcher, err := nodeaffinity.NewNodeSelector(&selector)
	if err != nil {
		return nil, fmt.Errorf("read allowedTopologies of StorageClass %s: %w", class.Name, err)
	}
	return matcher.Match, nil
}
