package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/mootkube/moot/node/atomicfile"
)

// Key is a private or public key.
type Key = wgtypes.Key

// ParseKey reads a key as text.
func ParseKey(text string) (Key, error) { return wgtypes.ParseKey(text) }

// LoadKey reads this node's private key. It creates one if the file does not exist.
func LoadKey(file string) (Key, error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return NewKey(file)
	}
	if err != nil {
		return Key{}, fmt.Errorf("read key: %w", err)
	}
	key, err := wgtypes.ParseKey(strings.TrimSpace(string(data)))
	if err != nil {
		return Key{}, fmt.Errorf("read %s: %w; delete it, and the next start creates a new one", file, err)
	}
	return key, nil
}

// NewKey replaces this node's private key in the file.
func NewKey(file string) (Key, error) {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return Key{}, fmt.Errorf("generate key: %w", err)
	}
	if err := WriteFile(file, []byte(key.String()+"\n")); err != nil {
		return Key{}, fmt.Errorf("write key: %w", err)
	}
	return key, nil
}

// WriteFile atomically replaces a file that only its owner may read. It creates the directory if
// needed.
func WriteFile(file string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(file, data, 0o600)
}
