package kubelet

import (
	"context"
	"fmt"
	"time"
	_ "unsafe" // go:linkname

	"k8s.io/apimachinery/pkg/types"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/pkg/volume"
	"k8s.io/kubernetes/pkg/volume/csi"
	"k8s.io/kubernetes/pkg/volume/csi/nodeinfomanager"
)

// csiNode is upstream's process-wide manager of the CSINode object. The leader's attach controller,
// which upstream runs in another process, overwrites it with a manager for no node. Then no CSI
// driver can register here, and a starting kubelet exits the process. Upstream writes it without a
// lock, so this package cannot lock it either. All values have the same type, so a reader never
// sees a torn value.
//
//go:linkname csiNode k8s.io/kubernetes/pkg/volume/csi.nim
var csiNode nodeinfomanager.Interface

// csiNodePeriod is how often csiNode is repaired. Callers that saw the wrong value retry.
const csiNodePeriod = time.Second

// csiHost implements the part of VolumeHost that the CSI plugin needs to write the CSINode.
type csiHost struct {
	volume.VolumeHost
	name   types.NodeName
	client clientset.Interface
}

func (h csiHost) GetNodeName() types.NodeName        { return h.name }
func (h csiHost) GetKubeClient() clientset.Interface { return h.client }

// keepCSINode resets csiNode to this node's manager until ctx ends.
func keepCSINode(ctx context.Context, node string, client clientset.Interface) error {
	for _, plugin := range csi.ProbeVolumePlugins() {
		if err := plugin.Init(csiHost{name: types.NodeName(node), client: client}); err != nil {
			return fmt.Errorf("set up CSI: %w", err)
		}
	}
	own := csiNode
	ticker := time.NewTicker(csiNodePeriod)
	defer ticker.Stop()
	for knowsNode := false; ; {
		// The manager learns the Node's UID only from this call, which upstream makes on the
		// kubelet's manager. Without the UID it would take the CSINode for another node's and
		// delete it.
		knowsNode = knowsNode || own.InitializeCSINodeWithAnnotation() == nil
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			if csiNode != own {
				csiNode = own
			}
		}
	}
}
