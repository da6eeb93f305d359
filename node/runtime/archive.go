package runtime

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images/archive"
	"github.com/containerd/containerd/v2/pkg/archive/compression"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// readArchive puts the content of an image archive into the store and returns
// the list of its images. The caller holds a lease, which keeps the content.
//
// It reads to the end, so that a program that writes into a pipe can finish.
func readArchive(ctx context.Context, store content.Store, r io.Reader) (ocispec.Index, error) {
	var index ocispec.Index
	in := &source{r: r}
	plain, err := decompress(in)
	if err != nil {
		return index, err
	}
	defer func() { _ = plain.Close() }()
	desc, err := archive.ImportIndex(ctx, store, plain)
	if err != nil {
		return index, explain(err, in)
	}
	if _, err := io.Copy(io.Discard, in); err != nil {
		return index, err
	}
	data, err := content.ReadBlob(ctx, store, desc)
	if err != nil {
		return index, fmt.Errorf("read list of images: %w", err)
	}
	if err := json.Unmarshal(data, &index); err != nil {
		return index, fmt.Errorf("read list of images: %w", err)
	}
	return index, nil
}

// tarBlock is the size of a tar block, in bytes.
const tarBlock = 512

// source counts bytes and records the read error, which the decoders would wrap or hide.
type source struct {
	r   io.Reader
	n   int64
	err error
}

func (s *source) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	s.n += int64(n)
	if err != nil {
		s.err = err
	}
	return n, err
}

// explain turns a decoder's error into advice for the user.
func explain(err error, in *source) error {
	switch {
	case in.err != nil && !errors.Is(in.err, io.EOF):
		return in.err
	case errors.Is(err, io.ErrUnexpectedEOF) && in.n >= tarBlock:
		return fmt.Errorf("it is cut off after %d bytes: copy or save it again", in.n)
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, tar.ErrHeader):
		return errors.New("it is no image archive: write one with docker save")
	case strings.Contains(err.Error(), "unrecognized image format"): // containerd has no error value for it
		return errors.New("it is an archive without an image, or cut off: write one with docker save (docker export leaves out what makes it an image)")
	}
	return err
}

// unsupported lists compression formats by their magic bytes, with a program that reads them.
var unsupported = []struct{ magic, name, program string }{
	{"\xfd7zXZ\x00", "xz", "xz -dc"},
	{"BZh", "bzip2", "bzip2 -dc"},
	{"\x04\x22\x4d\x18", "lz4", "lz4 -dc"},
	{"PK\x03\x04", "zip", "unzip -p"},
}

// decompress decodes gzip and zstd, and passes uncompressed input through.
func decompress(r io.Reader) (io.ReadCloser, error) {
	buffered := bufio.NewReaderSize(r, 1<<20)
	head, err := buffered.Peek(10)
	if err != nil && err != io.EOF {
		return nil, err
	}
	if len(head) == 0 {
		return nil, errors.New("it is empty")
	}
	for _, u := range unsupported {
		if bytes.HasPrefix(head, []byte(u.magic)) {
			return nil, fmt.Errorf("it is compressed with %s: run %s FILE | moot image import -", u.name, u.program)
		}
	}
	switch compression.DetectCompression(head) {
	case compression.Gzip:
		return gzip.NewReader(buffered)
	case compression.Zstd:
		z, err := zstd.NewReader(buffered)
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	}
	return io.NopCloser(buffered), nil
}

// archiveName returns the base name of a file without archive suffixes.
func archiveName(path string) string {
	name := strings.ToLower(filepath.Base(path))
	for _, suffix := range []string{".gz", ".tgz", ".zst", ".tzst", ".tar"} {
		name = strings.TrimSuffix(name, suffix)
	}
	return name
}
