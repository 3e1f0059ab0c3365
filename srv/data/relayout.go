package data

import (
	"context"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	relayoutWait    = time.Second // how long a change of settings waits for its tree
	relayoutBackoff = 250 * time.Millisecond
)

// tendLayouts passes changed layouts down their trees until ctx ends (docs/design/blocks.md#layouts). Queued inodes
// take turns, so one that waits for another group does not stop the rest.
func (s *Service) tendLayouts(ctx context.Context, r replica.Replica, t *term) {
	report := func(ino file.Ino, err error) {
		subject := unattended.Subject{Group: r.Group(), ID: uint64(ino)}
		unattended.Files.ReportOn(ctx, s.cfg.Log, subject, "apply changed settings to files", err)
	}
	failed := map[file.Ino]bool{}
	for ino := file.Ino(0); ctx.Err() == nil; {
		began := time.Now()
		var err error
		if ino, err = nextRelayout(r, ino); ino != 0 {
			err = s.relayoutStep(ctx, r, ino)
		}
		report(ino, err)
		if err != nil && ctx.Err() == nil && !errors.Is(err, dc.WrongEpoch) {
			s.cfg.Log.Warn("cannot apply changed settings to files yet", "group", r.Group(), "inode", ino, "err", err)
		}
		delete(failed, ino)
		switch {
		case err != nil:
			failed[ino] = true
			retry.Sleep(ctx, relayoutBackoff)
		case ino != 0:
			retry.Sleep(ctx, min(time.Since(began), relayoutBackoff))
		default:
			for gone := range failed { // they have left the queue without a step
				report(gone, nil)
			}
			clear(failed)
			select {
			case <-ctx.Done():
			case <-t.relayout:
			}
		}
	}
}

// nextRelayout returns the queued inode whose turn comes after last, or 0 if there is none.
func nextRelayout(r replica.Replica, last file.Ino) (next file.Ino, err error) {
	err = r.Local(func(rd storage.Reader) error {
		queued := data.Relayouts(rd, last, 1)
		if len(queued) == 0 && last != 0 {
			queued = data.Relayouts(rd, 0, 1)
		}
		if len(queued) > 0 {
			next = queued[0]
		}
		return nil
	})
	return next, err
}

func (s *Service) relayoutStep(ctx context.Context, r replica.Replica, ino file.Ino) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	step := &command.DataRelayout{Ino: uint64(ino), CountReductions: s.cfg.Formats.Check(dc.Format014) == nil}
	op := &command.DataCommand_Relayout{Relayout: step}
	_, err := s.across(ctx, r, nil, &command.DataCommand{Version: data.WritebackVersion, Op: op}, r.NewID())
	return err
}

// awaitLayouts gives a group a moment to empty its queue, so that in a small tree the next write has the new layout.
func (s *Service) awaitLayouts(ctx context.Context, g dc.GroupID) {
	ctx, cancel := context.WithTimeout(ctx, relayoutWait)
	defer cancel()
	r, err := s.cfg.Replicas.Leading(g)
	for wait := (backoff{}); err == nil; err = wait.pause(ctx, "") {
		if next, _ := nextRelayout(r, 0); next == 0 {
			return
		}
	}
}
