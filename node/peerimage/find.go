package peerimage

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// maxManifest is containerd's size limit of a manifest or index, in bytes.
const maxManifest = 4 * 1048 * 1048

// Query asks for an image.
type Query struct {
	// Name is repository:tag or repository@digest, with the registry. A digest alone
	// is not enough: any registry can claim the digest of another's private image.
	Name string `json:"name"`
	// Platform is that of the node that asks.
	Platform ocispec.Platform `json:"platform"`
	// Credentials is the [Fingerprint] of the pod's credentials, if the answer depends on them.
	Credentials string `json:"credentials,omitempty"`
}

// Offer is a member's answer that it has an image.
type Offer struct {
	Member string `json:"-"`
	// Target is the index or manifest that the name points to.
	Target ocispec.Descriptor `json:"target"`
	// Tagged is when an import or the registry last gave the name this target.
	Tagged time.Time `json:"tagged"`
	Access Access    `json:"access,omitempty"`
}

// Access is the reason why a pod may use an image without the registry's consent.
// It is empty if there is none.
type Access string

// The kinds of access.
const (
	Imported   Access = "imported"   // an administrator imported the image
	Public     Access = "public"     // the registry served it without credentials
	Authorized Access = "authorized" // the registry served it to the query's credentials
)

// Fingerprint identifies credentials for one repository without containing them.
// Empty credentials stand for anonymous access.
func Fingerprint(repository, user, secret string) string {
	return digest.FromString(repository + "\x00" + digest.FromString(user).Encoded() + secret).Encoded()
}

// Find asks all members, this node included, and returns their offers in random order.
// It takes at most 3 seconds.
func (e *Exchange) Find(ctx context.Context, q Query) []Offer {
	offers, _ := e.find(ctx, q, e.members())
	return offers
}

func (e *Exchange) members() []string { return append(slices.Clone(e.cfg.Peers()), e.cfg.Name) }

// find also returns the members that answered, with an offer or without.
func (e *Exchange) find(ctx context.Context, q Query, members []string) (offers []Offer, answered []string) {
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, member := range members {
		group.Go(func() {
			s, r, err := e.call(ctx, member, request{Find: &q})
			if err != nil {
				e.cfg.Log.Debug("peer skipped for an image", "image", q.Name, "err", err)
				return
			}
			s.close()
			mu.Lock()
			defer mu.Unlock()
			answered = append(answered, member)
			if o := r.Offer; o != nil && o.Target.Digest.Validate() == nil && o.Target.Size > 0 && o.Target.Size <= maxManifest {
				o.Member = member
				offers = append(offers, *o)
			}
		})
	}
	group.Wait()
	rand.Shuffle(len(offers), func(i, j int) { offers[i], offers[j] = offers[j], offers[i] }) // spreads the load
	return offers, answered
}

func serveFind(ctx context.Context, s *stream, store Store, q Query) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	offer, err := store.Lookup(ctx, q)
	if err != nil {
		return s.fail(err)
	}
	return s.send(reply{Offer: offer})
}

// Choose picks the image that a pod gets when the registry did not resolve its name: the
// most recently tagged one with an allowed kind of access.
func Choose(offers []Offer, allowed []Access) (best Offer, ok bool) {
	for _, o := range offers {
		if slices.Contains(allowed, o.Access) && (!ok || o.Tagged.After(best.Tagged)) {
			best, ok = o, true
		}
	}
	return best, ok
}

// Sources returns the other members whose offer has the target.
func (e *Exchange) Sources(offers []Offer, target digest.Digest) []string {
	var members []string
	for _, o := range offers {
		if o.Target.Digest == target && o.Member != e.cfg.Name {
			members = append(members, o.Member)
		}
	}
	return members
}
