package api

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"

	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
)

// AuditPolicyFile is the file name of the default audit policy. The file is next to the store's
// socket.
const AuditPolicyFile = "default-audit-policy.yaml"

//go:embed audit-policy.yaml
var auditPolicy []byte

// auditByDefault writes the default audit policy into dir and uses it, if the user configured an
// audit log or webhook but no policy. Upstream would record nothing.
func auditByDefault(opts *options.ServerRunOptions, dir string) error {
	audit := opts.Audit
	if audit.PolicyFile != "" || audit.LogOptions.Path == "" && audit.WebhookOptions.ConfigFile == "" {
		return nil
	}
	audit.PolicyFile = filepath.Join(dir, AuditPolicyFile)
	if err := os.WriteFile(audit.PolicyFile, auditPolicy, 0o600); err != nil {
		return fmt.Errorf("write audit policy: %w", err)
	}
	return nil
}
