package etcd

import (
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// progressRound answers one progress request, which asks up to which revision all watches of the
// stream have received all events. Each watch is asked for a progress mark, which arrives in order
// after its events. Once all marks have arrived, the lowest is sent, so the response is never ahead
// of an event.
//
// The response must not be behind an event either. But while one watch catches up, another may be
// sent later events. In that case a second pass follows. It chooses the response's revision first
// and pauses all later events. All watches have caught up by then, so it takes only a few messages.
type progressRound struct {
	active   bool
	again    bool          // another request has arrived: another round follows
	wanted   int64         // the store's revision when the pass began; lower marks answer earlier requests
	waiting  int           // number of watches whose mark has not arrived
	revision int64         // lowest mark so far
	paused   chan struct{} // set during a second pass and closed at its end
}

func (ws *watchStream) requestProgress() error {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.round.active {
		ws.round.again = true
		return nil
	}
	return ws.startRoundLocked()
}

// startRoundLocked starts a round, or restarts the current one. As in etcd, there is no response
// while a watch waits for a future revision, because the response would move that watch back.
func (ws *watchStream) startRoundLocked() error {
	ws.endRoundLocked()
	wanted := ws.store.Revision()
	if len(ws.watches) == 0 {
		return nil
	}
	for _, w := range ws.watches {
		if w.start-1 > wanted {
			return nil
		}
	}
	ws.round = progressRound{active: true, revision: math.MaxInt64}
	ws.askAllLocked(wanted)
	return nil
}

// askAllLocked starts a pass of the round.
func (ws *watchStream) askAllLocked(wanted int64) {
	ws.round.wanted, ws.round.waiting = wanted, len(ws.watches)
	for _, w := range ws.watches {
		w.roundDue = true
		w.source.Progress()
	}
}

// endRoundLocked clears the round and resumes paused events.
func (ws *watchStream) endRoundLocked() {
	if ws.round.paused != nil {
		close(ws.round.paused)
	}
	ws.round = progressRound{}
	for _, w := range ws.watches {
		w.roundDue = false
	}
}

// progressed handles a progress mark of w: all its events up to revision have been sent.
func (ws *watchStream) progressed(w *watch, revision int64) error {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if w.gone {
		return nil
	}
	if ws.round.paused != nil {
		revision = min(revision, ws.round.wanted) // progress notifications are paused at that revision too
	}
	if w.notifyDue && revision >= w.start-1 {
		w.notifyDue, ws.sent = false, max(ws.sent, revision)
		if err := ws.stream.Send(&pb.WatchResponse{Header: ws.headerMessage(revision), WatchId: w.id}); err != nil {
			return err
		}
	}
	if !w.roundDue {
		return nil
	}
	if revision < ws.round.wanted {
		// The mark answers an earlier request, or the store has made a revision visible to readers
		// but not yet passed it to watchers.
		w.source.Progress()
		return nil
	}
	ws.round.revision = min(ws.round.revision, revision)
	return ws.reportedLocked(w)
}

// reportedLocked records that the round no longer waits for w. After the last watch it responds to
// the client.
func (ws *watchStream) reportedLocked(w *watch) error {
	w.roundDue = false
	ws.round.waiting--
	if ws.round.waiting > 0 {
		return nil
	}
	if ws.round.paused == nil && ws.round.revision < ws.sent {
		ws.round.revision, ws.round.paused = ws.store.Revision(), make(chan struct{})
		ws.askAllLocked(ws.round.revision)
		return nil
	}
	finished := ws.round
	ws.endRoundLocked()
	if finished.revision != math.MaxInt64 {
		if err := ws.stream.Send(&pb.WatchResponse{Header: ws.headerMessage(finished.revision), WatchId: noWatch}); err != nil {
			return err
		}
	}
	if finished.again {
		return ws.startRoundLocked()
	}
	return nil
}

// waitForRoundLocked waits until the event at revision may be sent to w. In a second pass, a watch
// that reaches a later event has sent everything that the round asks for. The lock is released
// while waiting.
func (ws *watchStream) waitForRoundLocked(w *watch, revision int64) error {
	for !w.gone && ws.round.paused != nil && revision > ws.round.wanted {
		if w.roundDue {
			if err := ws.reportedLocked(w); err != nil {
				return err
			}
			continue
		}
		paused := ws.round.paused
		ws.mu.Unlock()
		select {
		case <-paused:
		case <-ws.ctx.Done():
		}
		ws.mu.Lock()
		if err := ws.ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}
