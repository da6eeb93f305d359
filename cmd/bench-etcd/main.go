// Command bench runs the same load against Moot's etcd API and a real etcd, and prints the results
// as Markdown.
//
// Each member of a server is a separate process of this binary, with a unix socket and a data
// directory on the same disk. Both servers sync every acknowledged write. With -members 3 each
// server is a cluster over loopback and TLS, and acknowledges a write once it is on two disks. The
// load then goes to etcd's leader and to one of Moot's followers. At the end, bench checks that all
// members have the same content. The two servers alternate for several rounds, and the tables show
// medians.
//
// The write load imitates kube-apiserver: a transaction puts a value of 1 to 5 KB if the key still
// has the last seen revision, and reads the key otherwise. One watch covers all written keys. The
// read load lists a few thousand such objects, paged and streamed.
//
// With -floor a third, minimal server shows the limit that the load generator and gRPC set on this
// machine. With -blocked, bench instead measures how long writes stall when one of three members
// stops.
//
//	go run ./cmd/bench-etcd -rounds 5 -time 3s -clients 1,16,64,256 -members 3
//	go run ./cmd/bench-etcd -blocked -rounds 7
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

type settings struct {
	dir     string
	rounds  int
	period  time.Duration
	clients []int
	objects int
	members int
	floor   bool
	blocked bool
	profile string
	only    string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	var s settings
	flags.StringVar(&s.dir, "dir", "", "directory on the disk to measure (default a new one under the working directory)")
	flags.IntVar(&s.rounds, "rounds", 3, "rounds of each load on each server")
	flags.DurationVar(&s.period, "time", 3*time.Second, "how long each load runs in a round")
	clients := flags.String("clients", "1,16,64,256", "numbers of clients writing at a time")
	flags.IntVar(&s.objects, "objects", 5000, "objects that the lists are of")
	flags.StringVar(&s.profile, "profile", "", "write CPU profiles of our members to this file with their names added")
	flags.StringVar(&s.only, "only", "", "run only loads whose name contains this")
	flags.IntVar(&s.members, "members", 1, "members that each server has")
	flags.BoolVar(&s.floor, "floor", false, "measure also a server that does nothing but gRPC and syncing (with -only put and one member)")
	flags.BoolVar(&s.blocked, "blocked", false, "measure for how long writes wait when the leader or a follower of three members goes")
	var m member
	flags.StringVar(&m.side, "serve", "", "be a member of a server: moot or etcd (used by the program itself)")
	flags.IntVar(&m.number, "member", 1, "which member to be (used by the program itself)")
	flags.StringVar(&m.socket, "socket", "", "socket to serve on (used by the program itself)")
	flags.Func("peer", "address of a member (used by the program itself)", func(text string) error {
		addr, err := netip.ParseAddrPort(text)
		m.peers = append(m.peers, addr)
		return err
	})
	if err := flags.Parse(args); err != nil {
		return err
	}
	if m.side != "" {
		m.dir, m.profile = s.dir, s.profile
		return m.serve(ctx)
	}
	if s.members < 1 {
		return fmt.Errorf("parse -members: %d is not positive", s.members)
	}
	if s.floor && (s.members > 1 || s.only != "put") {
		return errors.New("parse -floor: it has one member and takes puts: add -only put")
	}
	for field := range strings.SplitSeq(*clients, ",") {
		n, err := strconv.Atoi(field)
		if err != nil || n < 1 {
			return fmt.Errorf("parse -clients: %q is not a positive number", field)
		}
		s.clients = append(s.clients, n)
	}
	if s.dir == "" {
		dir, err := os.MkdirTemp(".", ".bench")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		s.dir = dir
	}
	if s.blocked {
		s.members = 3
		return compareBlocked(ctx, s)
	}
	return compare(ctx, s)
}
