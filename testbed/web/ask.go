package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed/caller"
)

// asker is a caller of either kind.
type asker interface {
	Run(ctx context.Context) error
	Peek() caller.Report
	Take() caller.Report
}

// ask is a client of a Service. "ask" opens a connection for each try, and "hold" keeps several
// open. It queries all addresses concurrently. When it ends, it prints a caller.Report for each
// address as a line of JSON. It ends after --tries or --for, or on SIGTERM; without these flags and
// --listen, it ends at the end of its input. With --listen it also serves reports while it runs, as
// a JSON list:
//
//	GET /peek   report on the current window
//	GET /take   report, and start the next window
//	GET /renew  like take, and reopen persistent connections
func ask(name string, args []string) error {
	cfg := caller.DefaultConfig("")
	if name == "hold" {
		cfg.Every = 100 * time.Millisecond
	}
	flags := flag.NewFlagSet("web "+name, flag.ExitOnError)
	flags.BoolVar(&cfg.UDP, "udp", false, "ask with datagrams")
	flags.DurationVar(&cfg.Every, "every", cfg.Every, "time between the starts of two tries")
	flags.DurationVar(&cfg.Timeout, "timeout", cfg.Timeout, "bound of one try")
	flags.DurationVar(&cfg.Slow, "slow", cfg.Slow, "when a success counts as troubled")
	flags.IntVar(&cfg.Flight, "flight", cfg.Flight, "bound of tries at once")
	flags.IntVar(&cfg.Tries, "tries", 0, "how many; 0 for no end")
	flags.IntVar(&cfg.From, "from", 0, "port to ask from; 0 for any")
	conns := flags.Int("conns", 1, "how many connections to hold")
	during := flags.Duration("for", 0, "how long; 0 for no end")
	listen := flags.String("listen", "", "where to report while it runs")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() == 0 {
		return fmt.Errorf("%s: an address is wanted", name)
	}
	var askers []asker
	for _, address := range flags.Args() {
		cfg.Address = address
		a, err := newAsker(name, cfg, *conns)
		if err != nil {
			return err
		}
		askers = append(askers, a)
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	switch {
	case *during > 0:
		time.AfterFunc(*during, stop)
	case cfg.Tries == 0 && *listen == "":
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			stop()
		}()
	}
	if *listen != "" {
		l, err := net.Listen("tcp", *listen)
		if err != nil {
			return err
		}
		go func() { _ = http.Serve(l, reports(askers)) }()
	}
	var all errgroup.Group
	for _, a := range askers {
		all.Go(func() error { return a.Run(ctx) })
	}
	if err := all.Wait(); err != nil {
		return err
	}
	out := json.NewEncoder(os.Stdout)
	for _, a := range askers {
		if err := out.Encode(a.Take()); err != nil {
			return err
		}
	}
	return nil
}

func newAsker(name string, cfg caller.Config, conns int) (asker, error) {
	if name == "hold" {
		return caller.NewHolder(cfg, conns)
	}
	return caller.New(cfg)
}

func reports(askers []asker) http.Handler {
	mux := http.NewServeMux()
	each := func(path string, report func(asker) caller.Report) {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
			var all []caller.Report
			for _, a := range askers {
				all = append(all, report(a))
			}
			writeJSON(w, all)
		})
	}
	each("/peek", asker.Peek)
	each("/take", asker.Take)
	each("/renew", func(a asker) caller.Report {
		if h, ok := a.(*caller.Holder); ok {
			h.Renew()
		}
		return a.Take()
	})
	return mux
}
