package main

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// registrar tells the kubelet about the plugin.
type registrar struct {
	registration.UnimplementedRegistrationServer
	driver string
}

func (r registrar) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{Type: registration.CSIPlugin, Name: r.driver, Endpoint: socketOf(r.driver), SupportedVersions: []string{"1.0.0"}}, nil
}

func (registrar) NotifyRegistrationStatus(context.Context, *registration.RegistrationStatus) (*registration.RegistrationStatusResponse, error) {
	return &registration.RegistrationStatusResponse{}, nil
}

// plugin mounts volumes on its node.
type plugin struct {
	csi.UnimplementedNodeServer
	node     string
	volumes  volumes
	attaches bool // it mounts only the volumes that are attached to its node
}

func (p plugin) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: p.node}, nil
}

func (plugin) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	return &csi.NodeGetCapabilitiesResponse{}, nil
}

// prepare returns an error unless this node may mount the volume.
func (p plugin) prepare(volume string) error {
	if !p.attaches {
		return os.MkdirAll(p.volumes.path(volume, "data"), 0o755)
	}
	_, node, err := p.volumes.holder(volume)
	if err == nil && node != p.node {
		return status.Errorf(codes.FailedPrecondition, "volume %s is attached to %q, not to %s", volume, node, p.node)
	}
	return err
}

func (p plugin) NodePublishVolume(_ context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if err := p.prepare(r.VolumeId); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(r.TargetPath, 0o755); err != nil {
		return nil, err
	}
	data := p.volumes.path(r.VolumeId, "data")
	source, errSource := os.Stat(data)
	target, errTarget := os.Stat(r.TargetPath)
	err := errors.Join(errSource, errTarget)
	if err == nil && !os.SameFile(source, target) {
		err = unix.Mount(data, r.TargetPath, "", unix.MS_BIND, "")
	}
	return &csi.NodePublishVolumeResponse{}, err
}

func (plugin) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	err := unix.Unmount(r.TargetPath, 0)
	if err == nil || errors.Is(err, unix.EINVAL) { // not mounted, as after a reboot
		err = os.Remove(r.TargetPath)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}
