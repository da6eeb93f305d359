// Command fake serves the fake cloud of package cloud from memory:
//
//	fake --listen 192.0.2.1:8080 --load-balancers 198.51.100.0/24
//
// It has no authentication: anyone who can reach it can change everything.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed/cloud"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, pflag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "fake:", err)
		os.Exit(1)
	}
}

// run serves until ctx ends.
func run(ctx context.Context, args []string) error {
	flags := pflag.NewFlagSet("fake", pflag.ContinueOnError)
	listen := flags.String("listen", "127.0.0.1:8080", "where to serve the cloud's API")
	network := flags.String("load-balancers", "198.51.100.0/24", "network that load balancers get their addresses from")
	if err := flags.Parse(args); err != nil {
		return err
	}
	addresses, err := netip.ParsePrefix(*network)
	if err != nil {
		return fmt.Errorf("--load-balancers: %w", err)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", *listen)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: cloud.NewServer(addresses), ReadHeaderTimeout: 10 * time.Second}
	end := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer end()
	fmt.Fprintln(os.Stdout, "the cloud listens on", listener.Addr())
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
