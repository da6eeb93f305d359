package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	hogChunk = 8 << 20   // bytes of one allocation or write
	hogFile  = 128 << 20 // bytes at which a file is overwritten from its start
)

// hog uses up a resource until it is terminated: all cores, as much memory as the node has, or the
// bandwidth of the disk that holds /tmp.
func hog(resource string) error {
	use, ok := map[string]func(context.Context) error{"cpu": hogCPU, "memory": hogMemory, "disk": hogDisk}[resource]
	if !ok {
		return fmt.Errorf("hog: unknown resource %q", resource)
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	return use(ctx)
}

func hogCPU(ctx context.Context) error {
	threads := 4 * runtime.NumCPU() // like a parallel build
	runtime.GOMAXPROCS(threads)
	var g errgroup.Group
	for range threads {
		g.Go(func() error {
			for ctx.Err() == nil {
				continue
			}
			return nil
		})
	}
	return g.Wait()
}

// hogMemory takes $MEMORY bytes at most, so that it cannot exhaust a host that limits nothing.
func hogMemory(ctx context.Context) error {
	var limit int64
	if _, err := fmt.Sscan(os.Getenv("MEMORY"), &limit); err != nil {
		return fmt.Errorf("hog: read the number of bytes in $MEMORY: %w", err)
	}
	for taken := int64(0); taken < limit && ctx.Err() == nil; taken += hogChunk {
		_, err := unix.Mmap(-1, 0, hogChunk, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_POPULATE)
		if err != nil {
			return fmt.Errorf("hog: allocate: %w", err)
		}
	}
	<-ctx.Done()
	return nil
}

func hogDisk(ctx context.Context) error {
	var g errgroup.Group
	chunk := make([]byte, hogChunk)
	for range 4 {
		g.Go(func() error {
			f, err := os.CreateTemp("", "hog")
			if err != nil {
				return err
			}
			for at := int64(0); err == nil && ctx.Err() == nil; at = (at + hogChunk) % hogFile {
				if _, err = f.WriteAt(chunk, at); err == nil {
					err = f.Sync()
				}
			}
			return errors.Join(err, f.Close(), os.Remove(f.Name()))
		})
	}
	return g.Wait()
}
