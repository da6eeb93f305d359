// Command csi is a CSI driver for tests. Its volumes are directories that all nodes
// share, and each is attached to at most one node. It does not provision: a volume has
// the name of its PersistentVolume and appears when it is first attached.
//
// One copy runs on each node. It is the node plugin, registers with the kubelet, and
// serves VolumeAttachments through its own node's API. So it survives the loss of any
// node. A detach does not revoke existing mounts: the driver fences nobody.
//
// It also serves a second driver, whose volumes need no attachment. Any number of nodes can
// mount them at once, like the exports of a NAS.
//
//	csi NODE DIRECTORY
package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	storage "k8s.io/client-go/kubernetes/typed/storage/v1"
	"k8s.io/client-go/rest"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

const (
	driverName = "shared.moot.example"
	nasName    = "nas.moot.example"
)

func socketOf(driver string) string { return "/var/lib/kubelet/plugins_registry/" + driver + ".sock" }

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "csi:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 2 {
		return errors.New("usage: csi NODE DIRECTORY")
	}
	node, store := args[0], volumes(args[1])
	config, err := rest.InClusterConfig()
	if err != nil {
		return err
	}
	config.Host, config.QPS = "https://127.0.0.1:6443", -1
	client, err := storage.NewForConfig(config)
	if err != nil {
		return err
	}
	go attacher{node: node, volumes: store, api: client.VolumeAttachments()}.run(context.Background())
	failed := make(chan error, 2)
	go func() { failed <- serve(driverName, plugin{node: node, volumes: store, attaches: true}) }()
	go func() { failed <- serve(nasName, plugin{node: node, volumes: store}) }()
	return <-failed
}

// serve offers a node plugin to the kubelet.
func serve(driver string, p plugin) error {
	socket := socketOf(driver)
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	csi.RegisterNodeServer(server, p)
	registration.RegisterRegistrationServer(server, registrar{driver: driver})
	return server.Serve(listener)
}
