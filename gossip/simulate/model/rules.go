package model

// Rule is a rule of the protocol.
type Rule uint8

// The rules. Config.Without leaves one out, to show what it prevents.
const (
	NoRule Rule = iota
	// Promises: a candidate leads once all members that it considers alive have
	// promised to follow no earlier term.
	Promises
	// StoredPromises: a promise is on disk before it is given.
	StoredPromises
	// LoyalMembers: a member promises nothing while its leader is alive, unless
	// that leader steps down.
	LoyalMembers
	// LongestLog: a new leader adopts the entries that its members have beyond its own log.
	LongestLog
	// RejectOldTerms: a member rejects records from a term earlier than the one it promised.
	RejectOldTerms
	// Lease: a leader answers only while it hears from every member of its term.
	Lease
	// LeaseAfterConfirm: the lease is checked after another member has confirmed
	// the write, not only before.
	LeaseAfterConfirm
	// FixedMembers: a term has one member set; a leader that loses a member begins
	// a new term.
	FixedMembers
	// AbandonedTerms: a candidate that considers a node dead gives up its term and
	// begins another one. That node may have promised, though its answer was lost.
	AbandonedTerms
	// TakeoverRevision: the list of terms says up to which revision each term was
	// taken over, not only where the next one begins.
	TakeoverRevision
	// ListPromised: the list of terms includes those that were promised and have
	// no records.
	ListPromised
	// ListMerged: the list of terms includes those of every log that was merged, not
	// only those of the branch that is kept.
	ListMerged
	// TailLoses: a change loses to one of a term that took over from its own term
	// without it.
	TailLoses
	// StartTrusting: a node that starts considers the others alive until they have
	// been silent for the failure-detection time.
	StartTrusting
	// DetectPaths: a node is alive while it is reachable through others.
	DetectPaths

	rules // their number
)

func (r Rule) String() string {
	return [rules]string{
		NoRule:            "none",
		Promises:          "promises",
		StoredPromises:    "promises are stored",
		LoyalMembers:      "members refuse while their leader lives",
		LongestLog:        "the longest log is adopted",
		RejectOldTerms:    "old terms are rejected",
		Lease:             "lease",
		LeaseAfterConfirm: "the lease is checked after confirmation",
		FixedMembers:      "a term has one member set",
		AbandonedTerms:    "a candidate that loses a node begins anew",
		TakeoverRevision:  "the history has takeover revisions",
		ListPromised:      "promised terms are listed",
		ListMerged:        "merged terms are listed",
		TailLoses:         "an unacknowledged tail never wins",
		StartTrusting:     "a starting node considers the others alive",
		DetectPaths:       "failure detection sees paths",
	}[r]
}
