package etcd

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/klauspost/compress/zstd"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The API server's etcd client never sends a message above 2 MiB, whatever the server accepts. That
// is enough for protocol buffers, but the same object can be larger in JSON: a control character in
// a string takes six bytes, a quotation mark two. So the client compresses (packs) large values,
// and the server unpacks them before storing them.

// packedPrefix starts a packed value. No other value starts like this.
const packedPrefix = "\x00moot:zstd\x00"

// packFrom is the size from which values are packed. It leaves room for the rest of the request.
const packFrom = 3 << 19

// Pack prepares a value for a put. It compresses the value if it may be too large for the client,
// and otherwise returns it unchanged.
func Pack(value []byte) ([]byte, error) {
	if len(value) < packFrom {
		return value, nil
	}
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithAllLitEntropyCompression(true))
	if err != nil {
		return nil, fmt.Errorf("pack value: %w", err)
	}
	return encoder.EncodeAll(value, []byte(packedPrefix)), encoder.Close()
}

// unpack reverses [Pack]. Its memory use is limited to the maximum request size.
func (s *kvService) unpack(value []byte) ([]byte, error) {
	packed, ok := bytes.CutPrefix(value, []byte(packedPrefix))
	if !ok {
		return value, nil
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(uint64(s.maxRequestBytes)))
	if err != nil {
		return nil, fmt.Errorf("unpack value: %w", err)
	}
	defer decoder.Close()
	out, err := decoder.DecodeAll(packed, nil)
	switch {
	case errors.Is(err, zstd.ErrDecoderSizeExceeded), errors.Is(err, zstd.ErrWindowSizeExceeded):
		return nil, rpctypes.ErrGRPCRequestTooLarge
	case err != nil:
		return nil, status.Errorf(codes.InvalidArgument, "cannot decompress a value that is marked as packed: %v", err)
	}
	return out, nil
}

// unpackAll unpacks the values of all puts.
func (s *kvService) unpackAll(branches ...[]*pb.RequestOp) (err error) {
	for _, ops := range branches {
		for _, op := range ops {
			if put := op.GetRequestPut(); put != nil {
				if put.Value, err = s.unpack(put.Value); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
