package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// startSpinning starts n processes that use a core each. Call stop even after an error.
func startSpinning(ctx context.Context, n int) (stop func(), err error) {
	var started []*exec.Cmd
	stop = func() {
		for _, cmd := range started {
			_ = cmd.Process.Kill() // fails if ctx has ended it already
			_ = cmd.Wait()
		}
	}
	for range n {
		cmd := exec.CommandContext(ctx, "/proc/self/exe", roleSpin)
		// The kernel may share CPU time between sessions, so each needs its own.
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := cmd.Start(); err != nil {
			return stop, fmt.Errorf("start busy process: %w", err)
		}
		started = append(started, cmd)
	}
	return stop, nil
}

// spin uses a core until ctx ends or the parent process is gone.
func spin(ctx context.Context) error {
	for parent := os.Getppid(); os.Getppid() == parent; {
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}
