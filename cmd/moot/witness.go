package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/textfile"
	"github.com/mootkube/moot/node/witness"
)

type witnessOptions struct {
	listen, dataDir, tokenFile string
}

func newWitness() *cobra.Command {
	var opts witnessOptions
	cmd := &cobra.Command{
		Use:   "witness",
		Short: "Break ties between two halves of a cluster, from a third machine",
		Long: `Break ties between two halves of a cluster, from a third machine. With a witness,
the StatefulSets and Jobs of a two-node cluster survive the loss of either node.

A witness runs no pods, needs no root, and holds no key or object of the cluster.
It stores one small record for each cluster that has its token. The first start
creates a token. Give the nodes its address and token with the settings witness and
witness-token-file.

Never restore its directory from a backup. If it is lost, start with an empty one.`,
		Example: `  sudo moot witness
  moot witness --data-dir ~/witness --listen 192.0.2.30:7445
  sudo moot witness --token-file /etc/moot/witness-token   # a token of your own`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return opts.run(cmd.Context()) },
	}
	cmd.Flags().StringVar(&opts.listen, "listen", ":"+witness.DefaultPort, "TCP address to listen on, HOST:PORT or :PORT")
	cmd.Flags().StringVar(&opts.dataDir, "data-dir", "/var/lib/moot-witness", "directory of the witness's records")
	cmd.Flags().StringVar(&opts.tokenFile, "token-file", "", "file with your own token, at least 20 characters (default the token created at the first start)")
	return cmd
}

func (o *witnessOptions) run(ctx context.Context) (err error) {
	var token string
	if o.tokenFile != "" {
		if token, err = readWitnessToken(o.tokenFile); err != nil {
			return fmt.Errorf("--token-file: %w", err)
		}
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", o.listen)
	if err != nil {
		return fmt.Errorf("--listen %q: %w; use a free address, such as :%s", o.listen, err, witness.DefaultPort)
	}
	defer func() { _ = listener.Close() }() // Serve closes it, too
	server, err := witness.Open(o.dataDir, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	fmt.Printf("witness  listens on %s\n", listener.Addr())
	if token == "" {
		token = server.Token()
		if inJournal(os.Stdout, os.Getenv("JOURNAL_STREAM")) { // others may read the journal
			fmt.Printf("token    is in %s/witness.json\n", printable(o.dataDir))
		} else {
			fmt.Printf("token    %s\n", token)
		}
	}
	fmt.Println("next     on each node, set witness to this machine's address, and witness-token-file to a file with the token")
	return server.Serve(ctx, listener, token)
}

func readWitnessToken(path string) (string, error) {
	text, err := textfile.Read(path)
	if err != nil {
		return "", err
	}
	token := strings.TrimFunc(text, func(r rune) bool { return textfile.Invisible(r) || r == '"' || r == '\'' })
	if err := witness.CheckToken(token); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return token, nil
}
