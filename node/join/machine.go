package join

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/mootkube/moot/node/atomicfile"
)

// machineFile holds the secret that identifies a data directory. A machine needs it to join again
// under a name that already has a member record.
const machineFile = "machine"

// Machine returns the secret of a data directory. The first call generates it.
func Machine(dataDir string) (Secret, error) {
	path := filepath.Join(dataDir, machineFile)
	data, err := os.ReadFile(path)
	switch {
	case err == nil:
		secret := strings.TrimSpace(string(data))
		if !isHex(secret, 2*secretBytes) {
			return "", fmt.Errorf("read %s: it does not hold the machine's secret; remove it, then run `moot remove` for this node's name on a member and join again", path)
		}
		return Secret(secret), nil
	case !errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("read the machine's secret: %w", err)
	}
	random := make([]byte, secretBytes)
	if _, err := rand.Read(random); err != nil {
		return "", fmt.Errorf("generate the machine's secret: %w", err)
	}
	secret := hex.EncodeToString(random)
	if err := atomicfile.Write(path, []byte(secret+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("store the machine's secret: %w", err)
	}
	return Secret(secret), nil
}
