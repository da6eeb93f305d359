package control

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/version"
)

// sendBackup streams a backup. It reports errors during the stream in an HTTP trailer.
func (c *Server) sendBackup(w http.ResponseWriter, r *http.Request) {
	on, err := c.controls()
	var material pki.Material
	if err == nil {
		material, err = pki.Export(on.PKIDir)
	}
	if err != nil {
		http.Error(w, err.Error(), statusOf(err))
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Trailer", backupTrailer)
	header := backup.Header{
		Cluster: on.ID, Node: on.Node, Version: version.Moot, Created: time.Now().UTC().Truncate(time.Second), Settings: on.Settings,
	}
	if err := backup.Write(r.Context(), w, on.Store, header, material); err != nil {
		w.Header().Set(backupTrailer, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}

// receiveBackup applies an uploaded backup to the running cluster as new writes. It spools the
// backup to a temporary file and verifies it first.
func receiveBackup(r *http.Request, on *Controls, say func(string)) error {
	spool, err := os.CreateTemp(on.SpoolDir, ".restore-")
	if err != nil {
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	defer spool.Close()                             //nolint:errcheck // it is a copy
	if err := os.Remove(spool.Name()); err != nil { // the file disappears with its descriptor, even after a crash
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	if _, err := io.Copy(spool, r.Body); err != nil {
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	material, err := pki.Export(on.PKIDir)
	if err != nil {
		return err
	}
	return backup.Merge(r.Context(), on.Store, material, spool, r.URL.Query().Get("dry-run") == "true", say)
}

// backupTrailer is the HTTP trailer with the error that ended a backup early.
const backupTrailer = "Moot-Error"
