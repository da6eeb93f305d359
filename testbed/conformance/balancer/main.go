// Command balancer is a proxy between Kubernetes clients and several API servers. It distributes
// requests round-robin, regardless of the connection that they arrive on.
//
//	balancer -kubeconfig FILE -out FILE [-listen ADDR] URL...
//
// It writes a copy of the kubeconfig that points to itself, prints "serving" on standard output,
// and then logs each response with the server that sent it. It runs until it is killed.
package main

import (
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/util/cert"
)

func main() {
	kubeconfig := flag.String("kubeconfig", os.Getenv("KUBECONFIG"), "kubeconfig of the administrator")
	out := flag.String("out", "", "kubeconfig to write for clients of the balancer")
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.Parse()
	log.SetFlags(log.LUTC | log.Ltime | log.Lmicroseconds)
	if err := run(*kubeconfig, *out, *listen, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "balancer:", err)
		os.Exit(1)
	}
}

func run(kubeconfig, out, listen string, urls []string) error {
	l, server, err := prepare(kubeconfig, out, listen, urls)
	if err != nil {
		return err
	}
	fmt.Println("serving")
	return server.ServeTLS(l, "", "")
}

// prepare creates the listener, the server and the clients' kubeconfig. The caller starts serving.
func prepare(kubeconfig, out, listen string, urls []string) (net.Listener, *http.Server, error) {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	b, err := newBalancer(config, urls)
	if err != nil {
		return nil, nil, err
	}
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, nil, fmt.Errorf("listen: %w", err)
	}
	pair, err := introduce(kubeconfig, out, l.Addr())
	if err != nil {
		return nil, nil, errors.Join(err, l.Close())
	}
	// Clients are asked for a certificate; b decides which ones to accept.
	return l, &http.Server{Handler: b, TLSConfig: &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequestClientCert,
	}}, nil
}

// introduce creates a certificate for addr and writes a copy of the kubeconfig whose current
// cluster points there.
func introduce(kubeconfig, out string, addr net.Addr) (tls.Certificate, error) {
	host, _, err := net.SplitHostPort(addr.String())
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("read address: %w", err)
	}
	certPEM, keyPEM, err := cert.GenerateSelfSignedCertKey(host, nil, nil)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("issue certificate: %w", err)
	}
	file, err := clientcmd.LoadFromFile(kubeconfig)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("read kubeconfig: %w", err)
	}
	cluster := file.Clusters[file.Contexts[file.CurrentContext].Cluster]
	cluster.Server = "https://" + addr.String()
	cluster.CertificateAuthority, cluster.CertificateAuthorityData = "", certPEM
	if err := clientcmd.WriteToFile(*file, out); err != nil {
		return tls.Certificate{}, fmt.Errorf("write kubeconfig: %w", err)
	}
	return tls.X509KeyPair(certPEM, keyPEM)
}
