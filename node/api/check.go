package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/apis/apiserver"
	apiserverv1 "k8s.io/apiserver/pkg/apis/apiserver/v1"
	apiserverv1alpha1 "k8s.io/apiserver/pkg/apis/apiserver/v1alpha1"
	"k8s.io/apiserver/pkg/audit/policy"
	"k8s.io/apiserver/pkg/authentication/token/tokenfile"
	genericoptions "k8s.io/apiserver/pkg/server/options"
	"k8s.io/apiserver/pkg/util/webhook"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"github.com/mootkube/moot/node/pki"
)

// CheckArgs returns all errors in the user's arguments and in the files that they name. It needs no
// keys or store, and starts and writes nothing. Like [New], it sets the process's feature gates.
func (c Config) CheckArgs(ctx context.Context) error {
	c.PKI = &pki.Bundle{}
	opts, err := c.options()
	if err != nil {
		return err
	}
	// Use placeholders for the keys, or upstream would generate or read them.
	opts.SecureServing.ServerCert.CertKey = genericoptions.CertKey{CertFile: "-", KeyFile: "-"}
	opts.ServiceAccountSigningKeyFile = ""
	completed, err := opts.Complete(ctx)
	if err != nil {
		return fmt.Errorf("--apiserver-arg: %w", err)
	}
	completed.ServiceAccountIssuer = struct{ serviceaccount.TokenGenerator }{}
	errs := append(completed.Validate(), checkFiles(opts)...)
	// The rest of these options needs the cluster's keys.
	authentication := *completed.Authentication
	authentication.ClientCert, authentication.RequestHeader, authentication.ServiceAccounts = nil, nil, nil
	_, err = authentication.ToAuthenticationConfig()
	errs = append(errs, err)
	for i, err := range errs {
		if err != nil {
			errs[i] = fmt.Errorf("--apiserver-arg: %w", err)
		}
	}
	return errors.Join(errs...)
}

// checkFiles reads the files that upstream reads only when the server is built.
func checkFiles(opts *options.ServerRunOptions) []error {
	var errs []error
	for _, file := range []struct {
		flag, path string
		read       func(string) error
	}{
		{"audit-policy-file", opts.Audit.PolicyFile, readPolicy},
		{"audit-webhook-config-file", opts.Audit.WebhookOptions.ConfigFile, readKubeconfig},
		{"authentication-token-webhook-config-file", opts.Authentication.WebHook.ConfigFile, readKubeconfig},
		{"authorization-webhook-config-file", opts.Authorization.WebhookConfigFile, readKubeconfig},
		{"token-auth-file", opts.Authentication.TokenFile.TokenFile, readTokens},
		{"admission-control-config-file", opts.Admission.GenericAdmission.ConfigFile, readAdmission},
	} {
		if file.path == "" {
			continue
		}
		if err := file.read(file.path); err != nil {
			errs = append(errs, fmt.Errorf("%s %s: %w", file.flag, file.path, err))
		}
	}
	for _, pair := range opts.SecureServing.SNICertKeys {
		if _, err := tls.LoadX509KeyPair(pair.CertFile, pair.KeyFile); err != nil {
			errs = append(errs, fmt.Errorf("tls-sni-cert-key: %w", err))
		}
	}
	return errs
}

func readPolicy(path string) error {
	_, err := policy.LoadPolicyFromFile(path)
	return err
}

func readKubeconfig(path string) error {
	_, err := webhook.LoadKubeconfig(path, nil)
	return err
}

func readAdmission(path string) error {
	scheme := runtime.NewScheme()
	utilruntime.Must(errors.Join(apiserver.AddToScheme(scheme), apiserverv1.AddToScheme(scheme), apiserverv1alpha1.AddToScheme(scheme)))
	_, err := admission.ReadAdmissionConfiguration(nil, path, scheme)
	return err
}

func readTokens(path string) error {
	_, err := tokenfile.NewCSV(path)
	return err
}
