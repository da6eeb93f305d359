package net

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containernetworking/cni/libcni"
)

// chooseConflist copies the pod network's configuration to the directory that the container runtime
// reads. In the shared directory the runtime would take the first file, which may belong to an old
// plugin. A file that delegates to Moot's, as Multus writes it, is preferred. It returns the unused
// files that sort before Moot's.
func (c *Config) chooseConflist() (unused []string, err error) {
	files, err := libcni.ConfFiles(filepath.Dir(c.CNIConfFile), []string{".conf", ".conflist", ".json"})
	if err != nil {
		return nil, fmt.Errorf("list CNI configurations: %w", err)
	}
	slices.Sort(files)
	chosen := c.CNIConfFile
	for _, file := range files {
		if filepath.Base(file) >= filepath.Base(c.CNIConfFile) {
			break
		}
		if chosen == c.CNIConfFile && refersTo(file, c.CNIConfFile) {
			chosen = file
		} else {
			unused = append(unused, file)
		}
	}
	if c.sharesConfDir() {
		return unused, nil
	}
	data, err := os.ReadFile(chosen)
	if err != nil {
		return unused, fmt.Errorf("read CNI configuration: %w", err)
	}
	copied := filepath.Join(c.RuntimeConfDir, filepath.Base(chosen))
	if err := replaceFile(copied, data); err != nil {
		return unused, fmt.Errorf("write CNI configuration: %w", err)
	}
	return unused, c.emptyRuntimeConfDir(copied)
}

// ReserveConflist writes a placeholder configuration, with which the plugin refuses pods. It stops
// a container runtime that reads the shared directory from giving pods another network before this
// node knows its own.
func (c *Config) ReserveConflist() error {
	if _, err := os.Stat(c.CNIConfFile); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	data, err := buildConflist(oldCNIVersion, nil, nil, 0, c.CNIDataDir, "")
	if err == nil {
		err = replaceFile(c.CNIConfFile, data)
	}
	if err != nil {
		return fmt.Errorf("reserve pod network: %w", err)
	}
	return nil
}

// sharesConfDir reports whether the container runtime reads the directory that all plugins share.
func (c *Config) sharesConfDir() bool { return c.RuntimeConfDir == filepath.Dir(c.CNIConfFile) }

// emptyRuntimeConfDir removes all configurations but one.
func (c *Config) emptyRuntimeConfDir(except string) error {
	if c.sharesConfDir() {
		return nil // it contains files of other programs
	}
	files, err := libcni.ConfFiles(c.RuntimeConfDir, []string{".conf", ".conflist", ".json"})
	errs := []error{err}
	for _, file := range files {
		if file != except {
			errs = append(errs, os.Remove(file))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("remove old CNI configurations: %w", err)
	}
	return nil
}

// refersTo reports whether a configuration mentions Moot's plugin or file anywhere.
func refersTo(file, ours string) bool {
	data, err := os.ReadFile(file)
	var content any
	if err != nil || json.Unmarshal(data, &content) != nil {
		return false
	}
	var search func(key string, value any) bool
	search = func(key string, value any) bool {
		switch v := value.(type) {
		case string:
			return key == "type" && v == pluginType || strings.HasSuffix(v, "/"+filepath.Base(ours))
		case []any:
			return slices.ContainsFunc(v, func(item any) bool { return search(key, item) })
		case map[string]any:
			for key, item := range v {
				if search(key, item) {
					return true
				}
			}
		}
		return false
	}
	return search("", content)
}
