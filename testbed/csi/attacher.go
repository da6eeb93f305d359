package main

import (
	"context"
	"errors"
	"log"
	"slices"
	"time"

	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	storage "k8s.io/client-go/kubernetes/typed/storage/v1"
)

const finalizer = driverName + "/attached"

// attacher serves VolumeAttachments. It attaches volumes to its own node, and detaches
// them from any node, since that one may be dead.
type attacher struct {
	node    string
	volumes volumes
	api     storage.VolumeAttachmentInterface
}

func (a attacher) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := a.sync(ctx); err != nil {
			log.Print(err)
			select {
			case <-time.After(300 * time.Millisecond):
			case <-ctx.Done():
			}
		}
	}
}

// sync serves all attachments, then waits a few seconds at most for a change.
func (a attacher) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	list, err := a.api.List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, va := range list.Items {
		if va.Spec.Attacher == driverName && va.Spec.Source.PersistentVolumeName != nil {
			err = errors.Join(err, a.serve(ctx, &va))
		}
	}
	if err != nil {
		return err
	}
	changes, err := a.api.Watch(ctx, metav1.ListOptions{ResourceVersion: list.ResourceVersion})
	if err != nil {
		return err
	}
	defer changes.Stop()
	<-changes.ResultChan()
	return nil
}

// serve reconciles an attachment by one step.
func (a attacher) serve(ctx context.Context, va *storagev1.VolumeAttachment) (err error) {
	volume, uid := *va.Spec.Source.PersistentVolumeName, string(va.UID)
	switch {
	case va.DeletionTimestamp != nil:
		if err = a.volumes.detach(volume, uid); err == nil {
			va.Finalizers = slices.DeleteFunc(va.Finalizers, func(f string) bool { return f == finalizer })
			_, err = a.api.Update(ctx, va, metav1.UpdateOptions{})
		}
	case va.Spec.NodeName != a.node:
	case !slices.Contains(va.Finalizers, finalizer):
		va.Finalizers = append(va.Finalizers, finalizer)
		_, err = a.api.Update(ctx, va, metav1.UpdateOptions{})
	default:
		if err = a.volumes.attach(volume, a.node, uid); err == nil && !va.Status.Attached {
			va.Status.Attached = true
			_, err = a.api.UpdateStatus(ctx, va, metav1.UpdateOptions{})
		}
	}
	return err
}
