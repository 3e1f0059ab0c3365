package service

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/logs/store"
)

// This file copies the audit's lines before they are sealed (docs/design/log.md#the-audit).

const (
	tailPause     = time.Second // after each copy
	lastTailRetry = 20 * time.Second
	// refusalCopies bounds the copies that refusals alone cause in a second, on all nodes together.
	refusalCopies = 100

	// copiedMark has the key up to which all lines are in /dc/data, so that a start with nothing new writes nothing.
	copiedMark = "copied"
)

// A tailCopier keeps the audit's copy in /dc/data up to date. Nothing waits for it.
type tailCopier struct {
	s       *Service
	copied  int64  // as in copiedMark
	name    string // of the tail that was last written
	written int    // its bytes
}

func (s *Service) copyTails(ctx context.Context) {
	c := tailCopier{s: s}
	c.copied, _ = strconv.ParseInt(s.store.Mark(copiedMark), 10, 64) // 0 if there is none
	for refusalsDue := time.Now(); ; {
		select {
		case <-s.store.Appended(c.copied):
		case <-ctx.Done():
			return
		}
		select {
		case <-s.acted:
		case <-time.After(time.Until(refusalsDue)):
			refusalsDue = time.Now().Add(s.refusalPause())
		case <-ctx.Done():
			return
		}
		c.catchUp(ctx)
		if !retry.Sleep(ctx, tailPause) {
			return
		}
	}
}

// refusalPause is the time between two copies that have only refusals.
func (s *Service) refusalPause() time.Duration {
	return time.Duration(len(s.env.Directory.Members())) * time.Second / refusalCopies
}

// catchUp returns when a copy has succeeded or ctx has ended. Other members get the lines meanwhile.
func (c *tailCopier) catchUp(ctx context.Context) {
	stop := c.s.startHandover(ctx, c.copied)
	defer stop()
	backoff := retry.Backoff{First: tailPause, Max: lastTailRetry}
	for {
		err := c.copy(ctx)
		unattended.Archive.Report(ctx, c.s.env.Log, "copy the latest lines of the audit to /dc/data", err)
		if err == nil || !backoff.Wait(ctx) {
			return
		}
	}
}

// copy returns nil when all lines that the store had at the call are in /dc/data.
func (c *tailCopier) copy(ctx context.Context) error {
	s := c.s
	select {
	case <-s.acted: // its line is among these
	default:
	}
	t, err := s.store.Tail()
	if err != nil {
		return err
	}
	if t.Sealed > c.copied {
		err = s.copier.Sync(ctx)
	}
	if err = cmp.Or(err, c.write(ctx, t)); err != nil {
		return err
	}
	c.copied = t.Last
	// Without the mark, the next start merely copies the tail again.
	_ = s.store.Append(&store.Batch{Marks: map[string]string{copiedMark: strconv.FormatInt(t.Last, 10)}})
	return nil
}

func (c *tailCopier) write(ctx context.Context, t store.Tail) error {
	if t.File.Name != c.name {
		c.name, c.written = t.File.Name, 0
	}
	if c.written == len(t.Content) {
		return nil
	}
	if err := c.s.archive.WriteTail(ctx, c.s.env.Name, t.File, t.Content[c.written:], int64(c.written)); err != nil {
		c.written = 0 // the file may be gone, or have lost more than this write
		return err
	}
	c.written = len(t.Content)
	return nil
}
