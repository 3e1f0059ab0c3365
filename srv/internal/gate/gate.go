package gate

import (
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/internal/lease"
	"missingos/srv/replica"
	"missingos/srv/shortlease"
)

// Config is what a gate needs. Replacements and Revocable may be nil if no command uses them.
type Config struct {
	Replica replica.Replica
	Ended   <-chan struct{} // closed at the end of the term

	Replacements *Replacements
	Revocable    *lease.Table
	Dirs         *shortlease.Dirs
	Values       *shortlease.Table

	// Barrier proposes a command that changes nothing. It returns nil only if that has been applied.
	Barrier func(context.Context) error
}

// A Gate orders the commands of one leader's term. It is safe for concurrent use.
type Gate struct {
	cfg  Config
	wake chan struct{} // holds a token when unknown has grown

	mu      sync.Mutex
	unknown holds // of the proposals that may still be applied
}

// holds are the functions that give up what a command has got from its steps.
type holds []func()

func (h *holds) add(release func()) {
	if release != nil {
		*h = append(*h, release)
	}
}

func (h *holds) release() {
	for _, release := range slices.Backward(*h) {
		release()
	}
	*h = nil
}

// New makes the gate of a term. The caller must call [Gate.Run].
func New(cfg Config) *Gate { return &Gate{cfg: cfg, wake: make(chan struct{}, 1)} }

// Propose takes a command through all steps, and returns the result of applying it.
func (g *Gate) Propose(ctx context.Context, c *Command) ([]byte, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
	}
	waiting, cancel := WithTimeToAnswer(ctx)
	defer cancel()
	var turns, exclusions holds
	defer turns.release()
	defer exclusions.release()
	if err := g.awaitTurn(waiting, c, &turns); err != nil {
		return nil, err
	}
	if err := g.endLeases(waiting, c, &exclusions); err != nil {
		return nil, err
	}
	body, release, err := c.Encode(waiting)
	if err != nil {
		return nil, err
	}
	exclusions.add(release)
	result, err := g.cfg.Replica.Propose(replica.Until(ctx, g.cfg.Ended), c.ID, body)
	if err != nil && (dc.KindOf(err) == dc.Unavailable || dc.KindOf(err) == dc.Interrupted) {
		g.keep(exclusions)
		exclusions = nil
	}
	return result, err
}

// Announce is for a truncation that its node commits later. It takes c, which has one write, through the steps up to
// the leases, and proposes nothing. Readers of the value then come to the leader, and wait there.
func (g *Gate) Announce(ctx context.Context, c *Command) error {
	ctx, cancel := WithTimeToAnswer(ctx)
	defer cancel()
	var held holds
	defer held.release()
	if err := g.awaitTurn(ctx, c, &held); err != nil {
		return err
	}
	g.cfg.Replacements.Truncates(c.Writes[0].Key, c.Writes[0].Replacement, c.Node)
	return g.endLeases(ctx, c, &held)
}

// awaitTurn is steps 1 to 5.
func (g *Gate) awaitTurn(ctx context.Context, c *Command, held *holds) error {
	if c.Pace != nil {
		c.Pace(ctx)
	}
	if err := g.cfg.Replacements.write(ctx, c, held); err != nil {
		return err
	}
	if c.Reads != nil {
		done, err := g.cfg.Replacements.AwaitWriters(ctx, g.cfg.Replica.Group(), c.Reads)
		if err != nil {
			return err
		}
		held.add(done)
	}
	if c.Measure != nil {
		if err := c.Measure(ctx); err != nil {
			return err
		}
	}
	if c.Queue != nil {
		leave, err := c.Queue(ctx)
		if err != nil {
			return err
		}
		held.add(leave)
	}
	if c.Check != nil {
		return c.Check(ctx)
	}
	return nil
}

// endLeases is step 6. The tables are never told of an error, since they are released only when the outcome is known.
func (g *Gate) endLeases(ctx context.Context, c *Command, held *holds) error {
	if table, ids := g.cfg.Revocable, c.Revokes; table != nil && len(ids) > 0 {
		held.add(func() { table.Include(ids) })
		if err := table.Exclude(ctx, ids); err != nil {
			return err
		}
	}
	if len(c.Dirs) > 0 {
		done, err := g.cfg.Dirs.ChangeUnless(ctx, c.Dirs, func() bool { return c.KeepsDirs != nil && c.KeepsDirs() })
		if err != nil {
			return err
		}
		held.add(func() { done(nil) })
	}
	done := g.cfg.Values.Change(g.cfg.Replica.Group(), c.ID, c.Values)
	held.add(func() { done(nil) })
	return nil
}

// keep leaves to Run what a proposal of unknown outcome holds.
func (g *Gate) keep(h holds) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unknown = append(g.unknown, h...)
	chans.Wake(g.wake)
}

// Run releases what proposals of unknown outcome hold, each time a later command has been applied. It returns when ctx,
// the term's, ends. What is still held then belongs to tables that end with the term.
func (g *Gate) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-g.wake:
			g.settle(ctx)
		}
	}
}

func (g *Gate) settle(ctx context.Context) {
	g.mu.Lock()
	earlier := g.unknown
	g.unknown = nil
	g.mu.Unlock()
	backoff := retry.Backoff{First: 10 * time.Millisecond, Max: time.Second}
	for len(earlier) > 0 {
		if g.cfg.Barrier(replica.Freeing(ctx)) == nil {
			earlier.release()
		} else if !backoff.Wait(ctx) {
			return
		}
	}
}

// WithTimeToAnswer ends a little before ctx, so that the caller hears what the request was waiting for.
func WithTimeToAnswer(ctx context.Context) (context.Context, context.CancelFunc) {
	left := dc.OpTimeout
	if deadline, ok := ctx.Deadline(); ok {
		left = time.Until(deadline)
	}
	return context.WithTimeout(ctx, left-left/8)
}
