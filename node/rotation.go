package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/pki/rotation"
)

const (
	rotationInterval = 2 * time.Second
	maxAffected      = 200 // maximum number of credentials that a rotation lists by name
)

// rotation creates the runner that takes this node through key rotations.
func (n *Node) rotation(r *replica, m *datadir.Membership, client kubernetes.Interface) (*rotation.Runner, error) {
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	return rotation.New(rotation.Config{
		Name: n.cfg.NodeName, Machine: machine.Hash(), Dir: n.cfg.PKIDir(), Store: r.db,
		Members: func(ctx context.Context) (map[string]string, error) {
			list, err := r.registry.List(ctx)
			machines := make(map[string]string, len(list))
			for _, m := range list {
				machines[m.Name] = m.Machine
			}
			return machines, err
		},
		Leads: func() bool { return leads(r.agent) },
		Taken: func(ctx context.Context, stage rotation.Stage) error {
			if err := n.reloadKeys(r, m); err != nil || stage != rotation.StageIssue {
				return err
			}
			return n.renewEncryption(ctx, r, m)
		},
		Kubernetes: fullRotation{n: n, replica: r, client: client},
		Now:        time.Now, Log: n.log, Every: rotationInterval,
	})
}

func rotationComponent(r *rotation.Runner) component {
	return component{name: "key rotation", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready()
		err := r.Run(ctx)
		if errors.Is(err, rotation.ErrRestart) {
			return fmt.Errorf("%w: %w", ErrStartAgain, err)
		}
		return err
	}}
}

// reloadKeys starts using the keys that a rotation wrote to disk. Certificates need no reload,
// because each handshake reads them.
func (n *Node) reloadKeys(r *replica, m *datadir.Membership) error {
	if _, err := n.issueKeys(m); err != nil {
		return fmt.Errorf("issue certificates: %w", err)
	}
	keys, err := r.identity.GossipKeys()
	if err != nil {
		return err
	}
	return errors.Join(r.agent.SetKeys(keys), n.configurePings(r))
}

// fullRotation implements [rotation.Kubernetes].
type fullRotation struct {
	n       *Node
	replica *replica
	client  kubernetes.Interface
}

func (f fullRotation) Ready() bool { return f.n.board.hasStarted() }

func (f fullRotation) Prepare(ctx context.Context) ([]string, error) {
	registered, err := f.replica.registry.List(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkAllCanRotate(registered, f.replica.agent.Members()); err != nil {
		return nil, err
	}
	secrets, err := f.tokenSecrets(ctx)
	if err != nil {
		return nil, err
	}
	var affected []string
	for _, s := range secrets {
		advice := "gets a new token: copy it again, and restart pods that have it in a variable"
		if s.Immutable != nil && *s.Immutable {
			advice = "is immutable: delete it and create it again"
		}
		affected = append(affected, fmt.Sprintf("Secret %s/%s %s", s.Namespace, s.Name, advice))
	}
	requests, err := f.client.CertificatesV1().CertificateSigningRequests().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("list certificate signing requests: %w", err)
	}
	for _, r := range requests.Items {
		if len(r.Status.Certificate) > 0 && strings.HasPrefix(r.Spec.SignerName, "kubernetes.io/") {
			affected = append(affected, fmt.Sprintf("CertificateSigningRequest %s: request its certificate again", r.Name))
		}
	}
	if more := len(affected) - maxAffected; more > 0 {
		affected = append(affected[:maxAffected], fmt.Sprintf("and %d more", more))
	}
	return affected, nil
}

// checkAllCanRotate returns an error for each member that would block a full rotation. A member
// that is down may be the lost machine itself, which would receive the new keys if it came back.
func checkAllCanRotate(registered []gossip.MemberRecord, members []gossip.Member) error {
	var errs []error
	for _, r := range registered {
		switch {
		case !slices.ContainsFunc(members, func(m gossip.Member) bool { return m.Name == r.Name && m.State == gossip.StateAlive }):
			errs = append(errs, fmt.Errorf("%s is down: start it, or run `moot remove %s` if it is lost", r.Name, r.Name))
		case !r.FullRotation:
			errs = append(errs, fmt.Errorf("%s runs an older version of moot: upgrade it first", r.Name))
		}
	}
	return errors.Join(errs...)
}

func (f fullRotation) tokenSecrets(ctx context.Context) ([]corev1.Secret, error) {
	list, err := f.client.CoreV1().Secrets("").List(ctx, metav1.ListOptions{FieldSelector: "type=" + string(corev1.SecretTypeServiceAccountToken)})
	if err != nil {
		return nil, fmt.Errorf("list Secrets with service account tokens: %w", err)
	}
	return list.Items, nil
}

// RenewTokens removes the old tokens from Secrets. Upstream's controller then issues new ones.
func (f fullRotation) RenewTokens(ctx context.Context) error {
	keys, err := pki.Export(f.n.cfg.PKIDir())
	if err != nil {
		return err
	}
	secrets, err := f.tokenSecrets(ctx)
	if err != nil {
		return err
	}
	for _, s := range secrets {
		if token := string(s.Data[corev1.ServiceAccountTokenKey]); token == "" || keys.Issued(token) {
			continue
		}
		delete(s.Data, corev1.ServiceAccountTokenKey)
		_, err := f.client.CoreV1().Secrets(s.Namespace).Update(ctx, &s, metav1.UpdateOptions{})
		switch {
		case err == nil, apierrors.IsNotFound(err):
		case apierrors.IsInvalid(err), apierrors.IsForbidden(err), apierrors.IsBadRequest(err): // one Secret must not block the rotation
			f.n.log.Warn("could not renew the token in a Secret, so it will stop working: delete it and create it again", "namespace", s.Namespace, "name", s.Name, "err", err)
		default:
			return fmt.Errorf("renew the token in Secret %s/%s: %w", s.Namespace, s.Name, err)
		}
	}
	return nil
}

// DropAuthorities removes the old CAs from the ConfigMap that extension API servers trust. Upstream
// only ever adds to it.
func (f fullRotation) DropAuthorities(ctx context.Context) error {
	keys, err := pki.Export(f.n.cfg.PKIDir())
	if err != nil {
		return err
	}
	const name = "extension-apiserver-authentication"
	maps := f.client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	trusted, err := maps.Get(ctx, name, metav1.GetOptions{})
	if err == nil && trusted.Data != nil {
		trusted.Data["client-ca-file"], trusted.Data["requestheader-client-ca-file"] = string(keys.CACert), string(keys.FrontProxyCert)
		_, err = maps.Update(ctx, trusted, metav1.UpdateOptions{})
	}
	if err != nil {
		return fmt.Errorf("remove the old CAs from ConfigMap %s: %w", name, err)
	}
	return nil
}
