package pki

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/mootkube/moot/node/atomicfile"
)

// unfinished is the suffix that older versions added to a path while they wrote the file.
const unfinished = ".new"

func TestEnsureRemovesTemporaryFiles(t *testing.T) {
	dir, p := t.TempDir(), testParams()
	p.AdminKubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	leftovers := []string{
		filepath.Join(dir, ".moot-123"+atomicfile.Suffix),
		filepath.Join(dir, pendingFile+unfinished),
		p.AdminKubeconfig + unfinished,
	}
	for _, path := range leftovers {
		put(t, path, []byte("half a key"))
	}
	ensure(t, dir, p, testTime())
	for _, path := range leftovers {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s was not removed: %v", path, err)
		}
	}
}
