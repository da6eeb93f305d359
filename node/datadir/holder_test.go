package datadir

import (
	"net"
	"os"
	"testing"
)

func TestListens(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", "[::]:0"} {
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		port := l.Addr().(*net.TCPAddr).Port
		if !Listens(os.Getpid(), port) {
			t.Errorf("%s: this process listens on port %d but was not found", address, port)
		}
		if Listens(os.Getppid(), port) {
			t.Errorf("%s: another process is reported as listening on port %d", address, port)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		if Listens(os.Getpid(), port) {
			t.Errorf("%s: port %d is closed but was still found", address, port)
		}
	}
}
