package etcd

import (
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/mootkube/moot/gossip/store"
)

// maxResponseBytes is the approximate size limit of a watch response. The rest of a batch goes into
// the next response.
const maxResponseBytes = 1 << 20

// forward sends the store's batches for w until the store or the client ends the watch.
func (ws *watchStream) forward(w *watch) {
	for batch := range w.source.Events() {
		var err error
		if len(batch.Events) == 0 {
			err = ws.progressed(w, batch.Revision)
		} else {
			err = ws.deliver(w, batch.Events)
		}
		if err != nil {
			ws.fail(err)
			return
		}
	}
	if err := ws.ended(w); err != nil {
		ws.fail(err)
	}
}

// deliver sends the events that the client asked for, in several responses if they are large. A
// header carries the revision of the response's last event, so everything up to that revision has
// been sent.
func (ws *watchStream) deliver(w *watch, events []store.Event) error {
	for len(events) > 0 {
		n, size := 0, 0
		for n < len(events) && (n == 0 || size < maxResponseBytes) {
			size += eventSize(&events[n], w.prevKV)
			n++
		}
		n, err := ws.deliverSome(w, events[:n])
		if err != nil {
			return err
		}
		events = events[n:]
	}
	return nil
}

// deliverSome sends at most one response and returns the number of events it consumed.
func (ws *watchStream) deliverSome(w *watch, events []store.Event) (int, error) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if err := ws.waitForRoundLocked(w, events[0].KV.ModRevision); err != nil || w.gone {
		return len(events), err
	}
	n := len(events)
	for ws.round.paused != nil && events[n-1].KV.ModRevision > ws.round.wanted {
		n--
	}
	last := events[n-1].KV.ModRevision
	wanted := w.filter(events[:n])
	if len(wanted) == 0 {
		return n, nil
	}
	ws.sent = max(ws.sent, last)
	return n, ws.stream.SendMsg(&eventsResponse{header: header{ws.identity, last}, watchID: w.id, prevKV: w.prevKV, events: wanted})
}

func eventSize(e *store.Event, prevKV bool) int {
	size := len(e.KV.Key) + len(e.KV.Value)
	if prevKV && e.Prev != nil {
		size += len(e.Prev.Key) + len(e.Prev.Value)
	}
	return size
}

// filter removes the events that the client did not ask for. It works in place, because the
// receiver owns a batch.
func (w *watch) filter(events []store.Event) []store.Event {
	if !w.noPut && !w.noDelete && events[0].KV.ModRevision >= w.start {
		return events
	}
	return slices.DeleteFunc(events, func(e store.Event) bool {
		return e.KV.ModRevision < w.start ||
			e.Type == store.EventPut && w.noPut ||
			e.Type == store.EventDelete && w.noDelete
	})
}

// ended tells the client that the store has ended a watch. It sends nothing if the client ended it.
func (ws *watchStream) ended(w *watch) error {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if w.gone || ws.ctx.Err() != nil {
		return nil
	}
	err := w.source.Err()
	switch {
	case errors.Is(err, store.ErrCompacted):
		if err := ws.sendCompactedLocked(w.id, w.start); err != nil {
			return err
		}
	case err == nil, errors.Is(err, store.ErrClosed):
		return statusError(store.ErrClosed)
	default:
		response := &pb.WatchResponse{Header: ws.headerMessage(ws.store.Revision()), WatchId: w.id, Canceled: true, CancelReason: err.Error()}
		if err := ws.stream.Send(response); err != nil {
			return err
		}
	}
	return ws.removeLocked(w)
}
