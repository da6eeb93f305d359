package reset

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/failover"
	"github.com/mootkube/moot/node/leftover"
)

// These files record the state of the machine before the node changed it. The sysctls are in the
// state directory, because a reboot clears both.
const (
	sysctlsFile     = "sysctls-before.json"
	directoriesFile = "directories-before.json"
)

// ownFiles lists everything that a node creates in its data and state directories. Reset keeps all
// other files: the directories are configurable, and users put image archives there. `make
// accept-hosts` detects names that are missing here.
var ownFiles = []string{
	"bin", "containerd", directoriesFile, "dns", "kubeconfig", failover.File("kubeconfig"), "kubelet-starts", datadir.LockFile, "machine",
	"membership.json", "node-ip", "pki", "store", "volumes",
	"moot.sock", "containerd.sock", "containerd.sock.ttrpc", "etcd.sock", "policy.sock", "cni", "runc", "s", "store.run", sysctlsFile,
	api.AuditPolicyFile, config.EncryptionLog, config.PrimaryFile, config.PrimaryFile + atomicfile.Suffix, config.PinsFile, config.PinsFile + atomicfile.Suffix, config.FenceDirName, config.CRIProxyDir,
}

// markerFiles are the ownFiles that no other program creates. A directory that a node uses always
// contains at least one.
var markerFiles = []string{directoriesFile, "membership.json", "moot.sock", "store.run", sysctlsFile}

func isOwnFile(name string) bool {
	return slices.Contains(ownFiles, name) || atomicfile.IsTemporary(name)
}

func isMarkerFile(name string) bool { return slices.Contains(markerFiles, name) }

// isOwnDirectory reports whether a directory with these entries has been used by a node.
func isOwnDirectory(names []string) bool { return slices.ContainsFunc(names, isMarkerFile) }

// ownedIn returns a function that reports whether an entry of dir belongs to the node. If dir is
// not a node's directory, no entry does, whatever its name.
func ownedIn(dir string) func(name string) bool {
	usual := config.Default()
	if !leftover.Contains(dir, isMarkerFile) && dir != usual.DataDir && dir != usual.StateDir {
		return func(string) bool { return false }
	}
	before := leftover.ReadDirectories(filepath.Join(dir, directoriesFile))[dir]
	return func(name string) bool { return isOwnFile(name) && !slices.Contains(before, name) }
}

// checkShared rejects a directory that the node shares with others, such as / or a home directory,
// if there is no record of its earlier contents. Older versions kept no record, and an entry such
// as bin may have existed before them.
func checkShared(dir string) error {
	usual := config.Default()
	if dir == usual.DataDir || dir == usual.StateDir || !leftover.Contains(dir, isMarkerFile) || exists(filepath.Join(dir, directoriesFile)) {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list the node's directory: %w", err)
	}
	var ours, others []string
	for _, e := range entries {
		if isOwnFile(e.Name()) {
			ours = append(ours, e.Name())
		} else {
			others = append(others, e.Name())
		}
	}
	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("%s contains more than Moot's files (%s), and it is unknown which of these existed before Moot: %s; delete the ones that belong to Moot and try again", dir, strings.Join(others, ", "), strings.Join(ours, ", "))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
