package kubelet

import (
	"crypto/x509"
	"net/http"

	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/kubernetes/pkg/kubelet/server"
)

// refusingAuth is upstream's authentication for the kubelet API, but rejects some client
// certificates.
type refusingAuth struct {
	server.AuthInterface
	refuses func([]*x509.Certificate) bool
}

// AuthenticateRequest treats a caller with a refused certificate as unauthenticated.
func (c refusingAuth) AuthenticateRequest(req *http.Request) (*authenticator.Response, bool, error) {
	if req.TLS != nil && c.refuses(req.TLS.PeerCertificates) {
		return nil, false, nil
	}
	return c.AuthInterface.AuthenticateRequest(req)
}
