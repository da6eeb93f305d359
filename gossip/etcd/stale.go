package etcd

import (
	"context"

	"google.golang.org/grpc/metadata"
)

const staleHeader = "moot-stale"

// AllowStale returns a client context whose reads are serializable: this node answers them
// without asking the leader. It is for callers that cannot set the request's field.
func AllowStale(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, staleHeader, "true")
}

func allowsStale(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, staleHeader)) > 0
}
