package node

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/failover"
	"github.com/mootkube/moot/node/reset"
)

// lockFile is held by the process that works on a data directory.
const lockFile = "lock"

// What the machine was like before the node changed it is kept in the node's
// directories: a reboot clears the state directory, and the kernel's settings
// with it.
const (
	sysctlsFile     = "sysctls-before.json"
	directoriesFile = "directories-before.json"
)

// ownFiles are the names of what a node makes in its data and its state directory.
// There may be more in them, which stays: they can be given on the command line,
// and users put archives of images into one. make accept-hosts finds a name that
// is missing here.
var ownFiles = []string{
	"bin", "containerd", directoriesFile, "dns", "kubeconfig", failover.File("kubeconfig"), "kubelet-starts", lockFile, "machine",
	"membership.json", "node-ip", "pki", "store", "volumes",
	"moot.sock", "containerd.sock", "containerd.sock.ttrpc", "etcd.sock", "policy.sock", "cni", "runc", "s", "store.run", sysctlsFile,
	api.AuditPolicyFile, encryptionLog, primaryFile, primaryFile + atomicfile.Suffix, fenceDir, criProxyDir,
}

// marks are those of ownFiles that no other program has. One of them is there as
// long as a directory is a node's.
var marks = []string{directoriesFile, "membership.json", "moot.sock", "store.run", sysctlsFile}

func isOwnFile(name string) bool { return slices.Contains(ownFiles, name) }

func isMark(name string) bool { return slices.Contains(marks, name) }

// isOwnDirectory reports whether names are those in a directory that a node has
// used.
func isOwnDirectory(names []string) bool { return slices.ContainsFunc(names, isMark) }

// own tells by its name whether something in one of the node's directories is the
// node's. In a directory that is not, whatever its files are called, nothing is.
func own(dir string) func(name string) bool {
	usual := DefaultConfig()
	if !reset.Holds(dir, isMark) && dir != usual.DataDir && dir != usual.StateDir {
		return func(string) bool { return false }
	}
	before := reset.ReadDirectories(filepath.Join(dir, directoriesFile))[dir]
	return func(name string) bool { return isOwnFile(name) && !slices.Contains(before, name) }
}

// checkShared refuses a directory, such as / or somebody's home, that a node shares
// with others and of which nobody kept what was there before: versions that did not
// may have found a directory bin, for one.
func checkShared(dir string) error {
	usual := DefaultConfig()
	if dir == usual.DataDir || dir == usual.StateDir || !reset.Holds(dir, isMark) || exists(filepath.Join(dir, directoriesFile)) {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("look at what is in a directory of the node: %w", err)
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
	return fmt.Errorf("%s holds more than Moot's files (%s), and it is not known which of these were there before: %s; delete those that are Moot's and try again", dir, strings.Join(others, ", "), strings.Join(ours, ", "))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
