package main

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"time"
)

const (
	forwardAt       = ":8080"
	backendPatience = 3 * time.Second
)

// forward forwards each connection to one of a name's addresses, like a proxy for a service without
// a virtual IP. Like load balancing in the kernel, it chooses once and does not try another
// address.
func forward(args []string) error {
	if len(args) != 1 {
		return errors.New("forward: one NAME:PORT is wanted")
	}
	name, port, err := net.SplitHostPort(args[0])
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", forwardAt)
	if err != nil {
		return err
	}
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go pass(conn.(*net.TCPConn), name, port)
	}
}

func pass(client *net.TCPConn, name, port string) {
	defer func() { _ = client.Close() }()
	addrs, err := net.LookupHost(name)
	if err != nil || len(addrs) == 0 {
		return
	}
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(addrs[rand.IntN(len(addrs))], port), backendPatience)
	if err != nil {
		return
	}
	backend := conn.(*net.TCPConn)
	defer func() { _ = backend.Close() }()
	go func() {
		_, _ = io.Copy(backend, client)
		_ = backend.CloseWrite()
	}()
	_, _ = io.Copy(client, backend)
}
