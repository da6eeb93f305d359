package once

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/primary"
)

const (
	leader  = primary.TieLeader
	witness = primary.TieWitness
	none    = primary.TieNone
)

func expect(t *testing.T, want Property, configs ...Config) {
	t.Helper()
	for _, cfg := range configs {
		t.Run(fmt.Sprintf("%d nodes,%s,%d of %b,%s,%s", cfg.Nodes, cfg.TieBreaker, cfg.MaxFaults, cfg.Faults, cfg.Detail, cfg.Without), func(t *testing.T) {
			result := Check(cfg)
			t.Logf("%d states", result.States)
			if result.Violated != want {
				t.Errorf("violated %q, want %q\n%s", result.Violated, want, strings.Join(result.Trace, "\n"))
			}
		})
	}
}

func TestProtocol(t *testing.T) {
	expect(t, "",
		Config{2, leader, AllFaults, 2, "", Full},
		Config{2, witness, AllFaults, 1, "", Full},
		Config{2, none, AllFaults, 1, "", Full},
		Config{3, leader, AllFaults, 1, "", Full},
		Config{2, leader, PlannedStop, 4, "", Full},
		Config{2, leader, Pinning | Partition | Reboot, 3, "", Full},
	)
}

func TestEachRuleIsNeeded(t *testing.T) {
	expect(t, OnePrimary,
		Config{2, leader, Partition, 1, Majority, Full},
		Config{2, leader, Partition | PlannedStop, 2, KeepAttempts, Full},
		Config{3, leader, Partition, 2, AllAccept, VotesOnly},
		Config{3, leader, Partition | Removal, 2, RemovedCount, VotesOnly},
		Config{3, leader, Partition | Removal, 3, NewMemberID, VotesOnly},
		Config{2, witness, Partition, 1, ReadWitness, Full},
		Config{2, witness, Partition, 1, CompareAndSwap, Full},
		Config{2, witness, Partition | WitnessFailure, 2, NewWitnessID, Full},
	)
	expect(t, RunsOnce,
		Config{2, witness, Partition, 1, ConfirmLeases, Full},
		Config{2, leader, Partition, 1, IgnoreExpired, Full},
		Config{2, leader, Partition, 1, AwaitAbsent, Full},
		Config{2, leader, Kill, 1, ReportHeld, Full},
		Config{2, leader, Freeze, 1, RevokeFenced, Full},
		Config{2, leader, Partition, 1, RevokeFenced, Full},
		Config{2, leader, PlannedStop, 1, ParkLeaving, Full},
		Config{2, witness, Partition, 2, ParkDisarmed, Full},
		Config{2, leader, Pinning | Partition, 2, StorePinFirst, Full},
		Config{2, leader, Pinning | Partition, 2, KeepPins, Full},
		Config{2, leader, Pinning | Partition, 3, ReportPins, Full},
		Config{2, leader, Pinning | Partition, 2, PinHeld, Full},
		Config{2, leader, Stall, 1, RenewUnfenced, Full},
		Config{2, leader, Stall, 1, AwaitDirect, Full},
		Config{2, leader, Stall, 1, ListStalled, Full},
		Config{2, leader, Stall, 1, ListLate, Full},
		Config{2, leader, Stall | Freeze, 2, RevokeUnlisted, Full},
		Config{3, witness, Stall | Partition, 2, ConfirmDirect, WholeRounds},
	)
	expect(t, Undisturbed,
		Config{3, leader, PlannedStop, 2, StoreFormed, Full},
		Config{2, leader, PlannedStop, 1, DisarmLeaving, Full},
		Config{2, leader, PlannedStop, 1, ShrinkFirst, Full},
		Config{2, leader, PlannedStop, 1, LeaveLast, Full},
	)
	expect(t, Spared, Config{2, leader, Kill, 1, DisarmDecider, Full})
	expect(t, Resumes, Config{2, leader, Partition, 1, FreezeFirst, Full})
	expect(t, Progress, Config{2, leader, Removal, 1, AllMayForm, Full})
}

func TestProtocolLong(t *testing.T) {
	if os.Getenv("MOOT_MODEL") == "" {
		t.Skip("set MOOT_MODEL=1, or run: make sim-once")
	}
	expect(t, "",
		Config{2, witness, AllFaults, 2, "", Full},
		Config{3, witness, AllFaults, 1, "", Full},
		Config{3, witness, Stall | Partition, 2, "", WholeRounds},
		Config{3, leader, PlannedStop, 2, "", Full},
		Config{3, leader, PlannedStop, 3, "", WholeRounds},
		Config{4, witness, AllFaults, 1, "", WholeRounds},
		Config{4, witness, AllFaults, 1, "", VotesOnly},
		Config{3, witness, AllFaults, 2, "", VotesOnly},
		Config{3, leader, AllFaults, 2, "", WholeRounds},
		Config{2, witness, AllFaults, 3, "", WholeRounds},
	)
}
