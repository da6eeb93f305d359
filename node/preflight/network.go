package preflight

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/wireguard"
)

// checkEncryptionPort checks that the port is free, unless this node's own interface may be using
// it.
func checkEncryptionPort(cfg config.Config) Finding {
	f := Finding{Name: "encryption port", Severity: OK, Detail: fmt.Sprintf("%d, UDP", cfg.EncryptionPort)}
	if _, err := net.InterfaceByName(mootnet.WireGuardLink); err == nil || !cfg.Encrypts() {
		return f
	}
	l, err := net.ListenPacket("udp", fmt.Sprintf(":%d", cfg.EncryptionPort))
	if err != nil {
		f.Severity, f.Detail, f.Hint = Warn, err.Error(), "packets between pods of different nodes are not encrypted; choose --encryption-port"
		return f
	}
	_ = l.Close()
	return f
}

func checkEncryption(cfg config.Config) Finding {
	f := Finding{Name: "encryption", Severity: OK, Detail: "by the kernel's WireGuard"}
	_, err := os.Stat("/sys/module/wireguard")
	switch {
	case !cfg.Encrypts():
		f.Detail = "off, by the settings"
	case err == nil || moduleAvailable("wireguard"):
	case wireguard.Supported():
		f.Severity, f.Detail, f.Hint = Warn, "by a process, as the kernel has no WireGuard", "it works; a kernel with WireGuard needs less processor time for packets between pods"
	default:
		f.Severity, f.Detail, f.Hint = Warn, wireguard.ErrUnsupported.Error(), "packets between pods of different nodes are not encrypted"
	}
	return f
}

func checkMemberPort(cfg config.Config) Finding {
	return checkPort(cfg, "member port", cfg.Port, "another program, or another moot, has it; stop it or choose --port")
}

func checkAPIPort(cfg config.Config) Finding {
	return checkPort(cfg, "API port", cfg.APIPort, "another API server, or another moot, is running; stop it or choose --api-port")
}

func checkKubeletPort(cfg config.Config) Finding {
	return checkPort(cfg, "kubelet port", config.KubeletPort, "another kubelet is running; stop it")
}

func checkPort(cfg config.Config, name string, port int, hint string) Finding {
	l, err := net.Listen("tcp", fmt.Sprintf(":%d", port))
	if err != nil {
		if pid := datadir.DaemonPID(cfg.DataDir); pid != 0 && datadir.Listens(pid, port) {
			return Finding{Name: name, Severity: OK, Detail: fmt.Sprintf("%d is in use by this node's daemon, process %d", port, pid)}
		}
		detail := err.Error()
		if errors.Is(err, syscall.EADDRINUSE) {
			detail = fmt.Sprintf("%d is in use", port)
		}
		return Finding{Name: name, Severity: Fail, Detail: detail, Hint: hint}
	}
	_ = l.Close()
	return Finding{Name: name, Severity: OK, Detail: fmt.Sprintf("%d is free", port)}
}
