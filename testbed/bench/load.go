package main

import (
	"context"
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

const (
	loadWriters  = 16
	largeObjects = 100
	largeBytes   = 500_000
	fullLists    = 10
)

func configMap(name string, size int) *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Data:       map[string]string{"value": strings.Repeat("x", size)},
	}
}

// load leaves pods running and objects stored.
func load(ctx context.Context, client kubernetes.Interface, q question) error {
	if err := makeNamespace(ctx, client); err != nil {
		return err
	}
	if _, err := startBatch(ctx, client, "idle", q.Count); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(loadWriters)
	for i := 0; i < q.Objects && ctx.Err() == nil; i++ {
		group.Go(func() error {
			_, err := client.CoreV1().ConfigMaps(namespace).Create(ctx, configMap(fmt.Sprintf("object-%d", i), q.Size), metav1.CreateOptions{})
			return err
		})
	}
	return group.Wait()
}

// useHeavily does what makes an API server grow, and leaves the same objects as before:
// it reads all OpenAPI documents, creates and deletes large objects, and lists everything.
func useHeavily(ctx context.Context, client kubernetes.Interface) error {
	if _, err := client.Discovery().OpenAPISchema(); err != nil {
		return fmt.Errorf("read OpenAPI version 2: %w", err)
	}
	documents, err := client.Discovery().OpenAPIV3().Paths()
	if err != nil {
		return fmt.Errorf("list OpenAPI version 3: %w", err)
	}
	for path, document := range documents {
		if _, err := document.Schema("application/json"); err != nil {
			return fmt.Errorf("read OpenAPI document %s: %w", path, err)
		}
	}
	configMaps := client.CoreV1().ConfigMaps(namespace)
	for range largeObjects {
		if _, err := configMaps.Create(ctx, configMap("large", largeBytes), metav1.CreateOptions{}); err != nil {
			return err
		}
		if err := configMaps.Delete(ctx, "large", metav1.DeleteOptions{}); err != nil {
			return err
		}
	}
	for range fullLists {
		if _, err := configMaps.List(ctx, metav1.ListOptions{}); err != nil {
			return err
		}
	}
	return nil
}
