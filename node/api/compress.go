package api

import (
	"context"

	"k8s.io/apiserver/pkg/registry/generic"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"

	"github.com/mootkube/moot/gossip/etcd"
)

// packer compresses large objects on their way to the store: see [etcd.Pack]. The store
// decompresses them, so reads need no change.
type packer struct{ value.Transformer }

// TransformToStorage is called with each value that is written.
func (p packer) TransformToStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, error) {
	data, err := p.Transformer.TransformToStorage(ctx, data, dataCtx)
	if err != nil {
		return nil, err
	}
	return etcd.Pack(data)
}

// packLarge gives a resource's storage a packer.
func packLarge(options *generic.RESTOptions) {
	inner := options.StorageConfig.Transformer
	if inner == nil {
		inner = identity.NewEncryptCheckTransformer() // as the storage itself does
	}
	options.StorageConfig.Transformer = packer{inner}
}
