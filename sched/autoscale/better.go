package autoscale

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/names"
)

// Better returns the nodes among which the scheduler would choose if a running pod were recreated.
// It returns none unless each of them suits the pod's spreading, affinities and tolerations better
// than its current node. Free resources alone do not count, because they change all the time.
func (s *Simulator) Better(ctx context.Context, nodes []*corev1.Node, pods []*corev1.Pod, pod *corev1.Pod) ([]string, error) {
	s.load(nodes, slices.DeleteFunc(slices.Clone(pods), func(p *corev1.Pod) bool { return p.UID == pod.UID }))
	current := pod.Spec.NodeName
	pod = pod.DeepCopy()
	pod.Spec.NodeName = ""
	state := framework.NewCycleState()
	result, status, _ := s.framework.RunPreFilterPlugins(ctx, state, pod)
	if status.IsRejected() {
		return nil, nil
	}
	if !status.IsSuccess() {
		return nil, fmt.Errorf("filter nodes: %w", status.AsError())
	}
	infos, err := s.lister.List()
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	var feasible []fwk.NodeInfo
	skewed := false // the current node violates a required spread constraint
	for _, info := range slices.SortedFunc(slices.Values(infos), byName) {
		if !result.AllNodes() && !result.NodeNames.Has(info.Node().Name) {
			continue
		}
		if status := s.framework.RunFilterPlugins(ctx, state, pod, info); status.IsSuccess() {
			feasible = append(feasible, info)
		} else if info.Node().Name == current {
			skewed = status.Plugin() == names.PodTopologySpread
		}
	}
	// A node that is cordoned or full takes no new pods, but that is no reason to leave it.
	here := slices.IndexFunc(feasible, func(info fwk.NodeInfo) bool { return info.Node().Name == current })
	if len(feasible) == 0 || here < 0 && !skewed {
		return nil, nil
	}
	scores, err := s.score(ctx, state, pod, feasible)
	if err != nil {
		return nil, err
	}
	var top int64
	for _, score := range scores {
		top = max(top, score.TotalScore)
	}
	var best []string
	for _, score := range scores {
		if score.TotalScore < top {
			continue
		}
		if !skewed && preference(score) <= preference(scores[here]) {
			return nil, nil
		}
		best = append(best, score.Name)
	}
	return best, nil
}

// score returns the scores of the nodes, in their order.
func (s *Simulator) score(ctx context.Context, state fwk.CycleState, pod *corev1.Pod, nodes []fwk.NodeInfo) (scores []fwk.NodePluginScores, err error) {
	status := s.framework.RunPreScorePlugins(ctx, state, pod, nodes)
	if status.IsSuccess() {
		scores, status = s.framework.RunScorePlugins(ctx, state, pod, nodes)
	}
	if !status.IsSuccess() {
		return nil, fmt.Errorf("score nodes: %w", status.AsError())
	}
	return scores, nil
}

// preference is the part of a node's score that says where the pod wants to run.
func preference(node fwk.NodePluginScores) (sum int64) {
	for _, plugin := range node.Scores {
		switch plugin.Name {
		case names.PodTopologySpread, names.InterPodAffinity, names.NodeAffinity, names.TaintToleration:
			sum += plugin.Score
		}
	}
	return sum
}
