package kubelet

import (
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
	"k8s.io/kubernetes/pkg/kubelet/cm"
	"k8s.io/kubernetes/pkg/kubelet/eviction"
	"k8s.io/kubernetes/pkg/kubelet/stats/pidlimit"
)

// CheckArgs validates the user's arguments and the cgroup root. It needs no keys and no running
// node.
func (c Config) CheckArgs() error {
	_, err := newServer(&c)
	if c.CgroupRoot != "" {
		err = errors.Join(err, Fatal(checkCgroups(procMountInfo, c.CgroupRoot)))
	}
	return err
}

// checkLate validates settings that upstream's validation skips, but that make the running kubelet
// exit.
func checkLate(s *options.KubeletServer) error {
	_, qos := cm.ParseQOSReserved(s.QOSReserved)
	_, thresholds := eviction.ParseThresholdConfig(nil, s.EvictionHard, s.EvictionSoft, s.EvictionSoftGracePeriod, s.EvictionMinimumReclaim)
	_, ciphers := cliflag.TLSCipherSuites(s.TLSCipherSuites)
	_, version := cliflag.TLSVersion(s.TLSMinVersion)
	_, curves := cliflag.TLSCurvePreferences(s.TLSCurvePreferences)
	cpus := s.ReservedSystemCPUs != "" // a CPU list overrides the CPU quantities
	return errors.Join(checkReserved("kube-reserved", s.KubeReserved, cpus), checkReserved("system-reserved", s.SystemReserved, cpus),
		qos, thresholds, ciphers, version, curves)
}

func checkReserved(flag string, reserved map[string]string, skipCPU bool) error {
	var errs []error
	for name, value := range reserved {
		switch corev1.ResourceName(name) {
		case corev1.ResourceCPU, corev1.ResourceMemory, corev1.ResourceEphemeralStorage, pidlimit.PIDs:
		default:
			errs = append(errs, fmt.Errorf("%s: %s cannot be reserved; cpu, memory, ephemeral-storage and pid can", flag, name))
			continue
		}
		quantity, err := resource.ParseQuantity(value)
		if (err != nil || quantity.Sign() < 0) && (name != string(corev1.ResourceCPU) || !skipCPU) {
			errs = append(errs, fmt.Errorf("%s: %s=%s: must be a quantity such as 500m or 1Gi", flag, name, value))
		}
	}
	return errors.Join(errs...)
}
