package main

import (
	"io"
	"net"
	"testing"
)

func TestPass(t *testing.T) {
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	entrance, backend := listen(), listen()
	_, port, _ := net.SplitHostPort(backend.Addr().String())
	go func() {
		if conn, err := entrance.Accept(); err == nil {
			pass(conn.(*net.TCPConn), "127.0.0.1", port)
		}
	}()
	go func() {
		if conn, err := backend.Accept(); err == nil {
			asked, _ := io.ReadAll(conn) // until EOF, which must be forwarded too
			_, _ = conn.Write(append([]byte("heard "), asked...))
			_ = conn.Close()
		}
	}()
	client, err := net.Dial("tcp", entrance.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	_, _ = client.Write([]byte("hello"))
	_ = client.(*net.TCPConn).CloseWrite()
	if answer, err := io.ReadAll(client); err != nil || string(answer) != "heard hello" {
		t.Errorf("%q, %v", answer, err)
	}
}
