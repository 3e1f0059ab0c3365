package segment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
)

const (
	startDelay = time.Minute // before files from an earlier run are looked at
	firstRetry = 5 * time.Second
	lastRetry  = 5 * time.Minute
	expireWait = time.Hour      // between two looks for copies that have become too old
	sweepWait  = 24 * time.Hour // likewise for the copies of other nodes
)

// Retention bounds the copies of one node. The oldest go first. Zero means no bound.
type Retention struct {
	Age   time.Duration
	Bytes int64
}

// Config describes the files of one node. All but Sweeps, Now and Log are required.
type Config struct {
	Archive *Archive
	Node    string // this node's name
	Dir     string // where its sealed files are
	// Sealed lists them. A file may be deleted at any time; its copy stays until retention removes it.
	Sealed    func() []File
	Retention func() Retention
	// Sweeps tells whether this node is the one that applies retention to the copies of all nodes, once a day. Without
	// that, the copies of a node that is gone stay for ever. It does no harm if several nodes say yes.
	Sweeps func() bool
	Now    func() time.Time // default: time.Now
	// Log is where failures are reported for alerts. No line is written to it.
	Log *slog.Logger
}

// Status is what a Copier knew after its last round.
type Status struct {
	Copies  int // of this node, in the archive
	Bytes   int64
	Waiting int   // sealed files that have no copy yet
	Err     error // why, if the round has failed
}

// A Copier keeps the archive up to date with one node's sealed files. It logs nothing, because a log line would in
// turn have to be copied: see [Copier.Status].
type Copier struct {
	cfg   Config
	woken chan struct{}
	turn  chan struct{} // holds a token during a round

	mu     sync.Mutex
	status Status
}

// NewCopier makes a Copier, which does nothing until Run or Sync is called.
func NewCopier(cfg Config) *Copier {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Copier{cfg: cfg, woken: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
}

// Run copies in the background until ctx ends, and tries again after a failure. While the node has neither sealed files
// nor known copies it does not touch /dc/data, except for the daily sweep.
func (c *Copier) Run(ctx context.Context) {
	timer, sweep := time.NewTimer(startDelay), time.NewTicker(sweepWait)
	defer timer.Stop()
	defer sweep.Stop()
	backoff := retry.Backoff{First: firstRetry, Max: lastRetry}
	for {
		select {
		case <-ctx.Done():
			return
		case <-sweep.C:
			c.report(ctx, "remove the old copies of other nodes' %s files", c.sweep(ctx))
			continue
		case <-c.woken:
		case <-timer.C:
		}
		err := c.Sync(ctx)
		c.report(ctx, "copy its %s files to /dc/data", err)
		if err == nil {
			timer.Reset(expireWait)
			backoff.Reset()
		} else {
			timer.Reset(backoff.Next())
		}
	}
}

func (c *Copier) report(ctx context.Context, format string, err error) {
	unattended.Archive.Report(ctx, c.cfg.Log, fmt.Sprintf(format, c.cfg.Archive.Kind), err)
}

// Wake tells Run that a file has been sealed, or that the retention has changed. It does not block.
func (c *Copier) Wake() { chans.Wake(c.woken) }

// Status does not block.
func (c *Copier) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// Sync makes one round: it removes the copies that retention does not keep, and makes those that are missing.
func (c *Copier) Sync(ctx context.Context) error {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	sealed, status := c.cfg.Sealed(), c.Status()
	if len(sealed) == 0 && status.Copies == 0 && status.Err == nil {
		return nil
	}
	copies, missing, tails, err := c.expire(ctx, c.cfg.Node, sealed)
	if err != nil {
		status.Waiting = max(status.Waiting, len(sealed)-status.Copies)
	} else {
		status = Status{Waiting: len(missing)}
	}
	for _, f := range missing {
		switch failure := c.copy(ctx, f); {
		case failure == nil:
			copies = append(copies, f)
			status.Waiting--
		case errors.Is(failure, fs.ErrNotExist):
			status.Waiting--
		default:
			err = cmp.Or(err, failure)
		}
		if ctx.Err() != nil || errors.Is(err, dc.Unavailable) { // any other error may be that of one file
			break
		}
	}
	for _, f := range tails {
		if err == nil && f.replacedBy(copies) {
			err = c.cfg.Archive.remove(ctx, c.cfg.Node, f)
		}
	}
	for _, f := range copies {
		status.Copies, status.Bytes = status.Copies+1, status.Bytes+f.Size
	}
	status.Err = err
	c.mu.Lock()
	defer c.mu.Unlock()
	c.status = status
	return err
}

// expire applies retention to a node's copies as if all of sealed were among them. It returns the copies that stay, the
// sealed files that are still to be copied, newest first, and the tails that stay.
func (c *Copier) expire(ctx context.Context, node string, sealed []File) (copies, missing, tails []File, err error) {
	complete, partial, err := c.cfg.Archive.list(ctx, node)
	if err != nil {
		return nil, nil, nil, err
	}
	isComplete, isPartial, isSealed := names(complete), names(partial), names(sealed)
	all := slices.Concat(complete, partial, sealed)
	slices.SortFunc(all, func(a, b File) int {
		return cmp.Or(cmp.Compare(b.End.Unix(), a.End.Unix()), cmp.Compare(b.Name, a.Name), cmp.Compare(b.Size, a.Size))
	})
	all = slices.CompactFunc(all, func(a, b File) bool { return a.CopyName() == b.CopyName() })
	keep, now, bytes := c.cfg.Retention(), c.cfg.Now(), int64(0)
	for _, f := range all {
		name := f.CopyName()
		// A partial copy of another node may be in progress. A tail may be that of an earlier node of this name.
		abandoned := isPartial[name] && !isSealed[name] && node == c.cfg.Node && !f.isTail()
		if !abandoned {
			bytes += f.Size
		}
		switch {
		case abandoned || keep.Bytes > 0 && bytes > keep.Bytes || keep.Age > 0 && now.Sub(f.End) > keep.Age:
			if isComplete[name] || isPartial[name] {
				if err := c.cfg.Archive.remove(ctx, node, f); err != nil {
					return nil, nil, nil, err
				}
			}
		case isComplete[name]:
			copies = append(copies, f)
		case f.Size > 0:
			missing = append(missing, f)
		case isPartial[name]:
			tails = append(tails, f)
		}
	}
	return copies, missing, tails, nil
}

func names(files []File) map[string]bool {
	set := map[string]bool{}
	for _, f := range files {
		set[f.CopyName()] = true
	}
	return set
}

// copy writes in order, and each piece is durable before the next, so a copy that has its full size has no gap.
func (c *Copier) copy(ctx context.Context, f File) error {
	src, err := os.Open(filepath.Join(c.cfg.Dir, f.Name))
	if err != nil {
		return err
	}
	defer src.Close()
	buf := make([]byte, min(f.Size, dc.MaxBlockBytes))
	for off := int64(0); off < f.Size; off += int64(len(buf)) {
		buf = buf[:min(int64(len(buf)), f.Size-off)]
		if _, err := io.ReadFull(src, buf); err != nil {
			return dc.Wrap(err, "read", src.Name())
		}
		if err := c.cfg.Archive.write(ctx, c.cfg.Node, f, buf, off); err != nil {
			return err
		}
	}
	return nil
}

// sweep leaves what fails to the next day.
func (c *Copier) sweep(ctx context.Context) error {
	if c.cfg.Sweeps == nil || !c.cfg.Sweeps() {
		return nil
	}
	nodes, err := c.cfg.Archive.Nodes(ctx)
	for _, node := range nodes {
		if node == c.cfg.Node {
			continue
		}
		copies, _, tails, err := c.expire(ctx, node, nil)
		if err == nil && len(copies)+len(tails) == 0 {
			err = c.cfg.Archive.removeEmpty(ctx, node)
		}
		if err != nil {
			return err
		}
	}
	c.Wake()
	return err
}
