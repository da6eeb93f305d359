package sched

import (
	"errors"
	"runtime"
	"strings"
	"sync/atomic"

	"k8s.io/klog/v2"
)

// errExit is the error of a tenure whose code asked to end the process.
var errExit = errors.New("upstream code asked to end the process")

// Exits catches upstream's attempts to exit the process. A standalone controller manager may exit,
// for example when discovery fails. In the daemon, only the tenure ends. Calls from outside the
// controllers and the scheduler still exit the process.
type Exits struct {
	next func(code int)
	end  atomic.Pointer[func(error)] // ends the current tenure
}

// CatchExits redirects klog's exit for the rest of the process's life; call it
// once, before anything upstream runs.
func CatchExits() *Exits {
	e := &Exits{next: klog.OsExit}
	klog.OsExit = e.exit
	return e
}

// exit runs on the calling goroutine and does not return.
func (e *Exits) exit(code int) {
	if !askedByTerm() {
		e.next(code)
		return
	}
	if end := e.end.Load(); end != nil {
		(*end)(errExit)
	}
	runtime.Goexit()
}

// askedByTerm looks for controllers or scheduler on the caller's stack.
func askedByTerm() bool {
	pcs := make([]uintptr, 64)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs)])
	for {
		frame, more := frames.Next()
		for _, root := range []string{
			"k8s.io/kubernetes/pkg/controller/", "k8s.io/kubernetes/pkg/scheduler",
			"k8s.io/kubernetes/cmd/kube-controller-manager/", "k8s.io/kubernetes/cmd/kube-scheduler/",
			"k8s.io/controller-manager/",
		} {
			if strings.HasPrefix(frame.Function, root) {
				return true
			}
		}
		if !more {
			return false
		}
	}
}
