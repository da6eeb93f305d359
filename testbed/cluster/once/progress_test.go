package once

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// Rounds chooses the rounds of [OnceRounds].
type Rounds struct {
	Seed        uint64
	First, Last int
	// Progress is a file with a line for each round that has passed. These rounds are
	// skipped. Several runs may share it. Empty keeps no record.
	Progress string
}

// label returns the prefix of a round's line.
func (r Rounds) label(nodes, round int) string {
	return fmt.Sprintf("seed %d, %d nodes, round %d: ", r.Seed, nodes, round)
}

func (r Rounds) remaining(nodes int) (rounds []int, err error) {
	passed, err := os.ReadFile(r.Progress)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read progress: %w", err)
	}
	for round := r.First; round <= r.Last; round++ {
		if !strings.Contains(string(passed), r.label(nodes, round)) {
			rounds = append(rounds, round)
		}
	}
	return rounds, nil
}

func (r Rounds) record(line string) error {
	if r.Progress == "" {
		return nil
	}
	f, err := os.OpenFile(r.Progress, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("record progress: %w", err)
	}
	_, err = f.WriteString(line + "\n")
	return errors.Join(err, f.Close())
}
