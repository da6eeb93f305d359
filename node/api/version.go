package api

import (
	"k8s.io/apiserver/pkg/util/compatibility"
	basecompatibility "k8s.io/component-base/compatibility"
)

// Minor returns the minor version of Kubernetes in this binary.
func Minor() int {
	version := compatibility.DefaultComponentGlobalsRegistry.EffectiveVersionFor(basecompatibility.DefaultKubeComponent)
	return int(version.BinaryVersion().Minor())
}
