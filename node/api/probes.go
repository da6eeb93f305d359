package api

import (
	"k8s.io/apiserver/pkg/apis/apiserver"
	"k8s.io/apiserver/pkg/authentication/request/anonymous"
	"k8s.io/apiserver/pkg/authentication/request/union"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/kubernetes/pkg/kubeapiserver/options"
)

// probePaths need no credentials, because load balancers probe them without any. RBAC's default
// roles allow everybody to read them.
func probePaths() []string { return []string{"/healthz", "/livez", "/readyz", "/version"} }

// decidesAnonymous reports whether the user's arguments say which anonymous
// requests are served.
func decidesAnonymous(auth *options.BuiltInAuthenticationOptions) bool {
	return auth.Anonymous.FlagsSet || auth.AuthenticationConfigFile != ""
}

// openProbes allows anonymous requests to the probe paths only. Invalid credentials are still
// rejected there.
func openProbes(config *genericapiserver.Config) {
	conditions := make([]apiserver.AnonymousAuthCondition, 0, len(probePaths()))
	for _, path := range probePaths() {
		conditions = append(conditions, apiserver.AnonymousAuthCondition{Path: path})
	}
	auth := &config.Authentication
	auth.Authenticator = union.NewFailOnError(auth.Authenticator, anonymous.NewAuthenticator(conditions))
}
