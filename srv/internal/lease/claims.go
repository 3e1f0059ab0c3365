package lease

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// fileClaims are the claims on one file.
type fileClaims struct {
	holders []*claim
	turn    chan struct{} // holds a token while a request recalls conflicting claims; requests queue for it
	queued  int           // requests that have the turn or wait for it

	barriers []*barrier // see barriers.go
}

// A claim is what one connection has claimed of one file.
type claim struct {
	conn   *Conn
	modes  file.Claim
	serial uint64 // of the last grant; a release that does not know of it is ignored
}

// A Recall asks a node to give up claims.
type Recall struct {
	Number uint64
	Ino    file.Ino
	Modes  file.Claim
	Serial uint64
	Moved  bool // the file is leaving the group: the claims have ended, and no answer is expected
}

// connClaims is a connection's part of the claims.
type connClaims struct {
	node     dc.NodeID
	files    map[file.Ino]*claim
	unsent   []Recall
	awaiting map[uint64]awaited // by number
}

// awaited is a recall that has not been answered.
type awaited struct {
	recall Recall
	answer chan struct{} // closed when it has been, or the connection has lapsed
	// insists says that it is repeated while the claims conflict with others. A node waits a while before it refuses.
	insists bool
}

// Claim grants claims to a node's connection, after it has recalled those of other nodes that conflict with them. It
// returns dc.TextBusy if one of these is still in use, and serial 0 if the connection has lapsed.
//
// reclaim says that the node relies on the claims already. It then need not wait for the claims of an earlier term to
// be reclaimed, and only file.ClaimBuffer can be in its way.
func (c *Conn) Claim(ctx context.Context, node dc.NodeID, ino file.Ino, want file.Claim, reclaim bool) (uint64, error) {
	switch want {
	case file.ClaimStores:
		return c.claimStores(ctx, node, ino)
	case file.ClaimLocks:
		return c.claimLocks(ctx, node, ino)
	}
	want &^= file.ClaimStores | file.ClaimLocks // they are granted only alone
	t, conflicts := c.table, want.Conflicts()
	if reclaim { // it does not queue: the request that has the turn may be waiting for this node to publish
		conflicts &= file.ClaimBuffer
		defer t.raise(ino, barrier{kind: recalling, node: node, modes: conflicts})()
	} else if conflicts != 0 {
		if err := t.AwaitReclaims(ctx); err != nil {
			return 0, err
		}
		done, err := t.takeTurn(ctx, ino)
		if err != nil {
			return 0, err
		}
		defer done()
	}
	for waited := false; ; {
		t.mu.Lock()
		if b := t.barrierLocked(node, ino, want, reclaim); b != nil {
			t.mu.Unlock()
			if b.kind == truncating && !waited {
				waited = true
				defer t.raise(ino, barrier{kind: overdue, node: node, modes: file.ClaimBuffer})()
			}
			if err := awaitClosed(ctx, b.lifted, "another change of the file"); err != nil {
				return 0, err
			}
			continue
		}
		if t.othersLocked(node, ino)&conflicts == 0 {
			defer t.mu.Unlock()
			if reclaim { // a node that got a conflicting claim meanwhile would use it for one open after another
				t.sendRecallsLocked(node, ino, want.Conflicts(), true)
			}
			return c.grantLocked(node, ino, want)
		}
		t.mu.Unlock()
		if err := t.clear(ctx, node, ino, conflicts); err != nil {
			return 0, err
		}
	}
}

// ClaimNew grants claims on a file that the node has just made, unless another has been quicker; then it returns 0.
func (c *Conn) ClaimNew(node dc.NodeID, ino file.Ino, want file.Claim) (serial uint64) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if c.table.claims[ino] == nil {
		serial, _ = c.grantLocked(node, ino, want) // the node asks again, and hears why not
	}
	return serial
}

// BeforeChange recalls the claims that conflict with a change by node, which needs want for it but is granted nothing.
func (t *Table) BeforeChange(ctx context.Context, node dc.NodeID, ino file.Ino, want file.Claim) error {
	t.mu.Lock()
	buffers := t.buffersLocked(node, ino)
	t.mu.Unlock()
	if !buffers {
		if err := t.AwaitReclaims(ctx); err != nil {
			return err
		}
	}
	t.mu.Lock()
	held := t.othersLocked(node, ino)&want.Conflicts() != 0
	t.mu.Unlock()
	if !held {
		return nil
	}
	defer t.raise(ino, barrier{kind: recalling, node: node, modes: want.Conflicts()})()
	return t.clear(ctx, node, ino, want.Conflicts())
}

func (t *Table) buffersLocked(node dc.NodeID, ino file.Ino) bool {
	return slices.ContainsFunc(t.holdersLocked(ino), func(h *claim) bool {
		return h.conn.claims.node == node && h.modes&file.ClaimBuffer != 0
	})
}

// AfterChange waits until the other nodes that cache a file's content have heard that node changed it, or ctx ends.
func (t *Table) AfterChange(ctx context.Context, node dc.NodeID, ino file.Ino) {
	_ = t.recall(ctx, node, ino, file.ClaimCache) // the change has been made
}

// clear recalls claims of other nodes once, and fails if a program or a writer keeps its claim.
func (t *Table) clear(ctx context.Context, node dc.NodeID, ino file.Ino, modes file.Claim) error {
	if err := t.recall(ctx, node, ino, modes); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.holdersLocked(ino) {
		switch other, kept := h.conn.claims.node, h.modes&modes; {
		case other == node:
		case kept&file.ClaimExec != 0:
			return dc.Errorf(dc.TextBusy, "write", ino.String(),
				"the file is running as a program on node %s; write a new file and rename it over this one", other)
		case kept&file.ClaimWrite != 0:
			return dc.Errorf(dc.TextBusy, "execute", ino.String(), "the file is open for writing on node %s", other)
		}
	}
	return nil
}

// recall asks the other nodes that have any of modes, and waits until each has answered or lapsed.
func (t *Table) recall(ctx context.Context, node dc.NodeID, ino file.Ino, modes file.Claim) error {
	t.mu.Lock()
	answers := t.sendRecallsLocked(node, ino, modes, false)
	t.mu.Unlock()
	for _, answer := range answers {
		if err := awaitClosed(ctx, answer, "another node to publish its writes to the file"); err != nil {
			return err
		}
	}
	if len(answers) == 0 {
		return nil
	}
	return t.Lasts()
}

// sendRecallsLocked asks the other nodes that have any of modes. Each channel is closed when one has answered.
func (t *Table) sendRecallsLocked(
	node dc.NodeID, ino file.Ino, modes file.Claim, insists bool,
) (answers []chan struct{}) {
	for _, h := range t.holdersLocked(ino) {
		if c := h.conn; c.claims.node != node && h.modes&modes != 0 {
			t.serial++
			recall := Recall{Number: t.serial, Ino: ino, Modes: h.modes & modes, Serial: h.serial}
			w := awaited{recall, make(chan struct{}), insists}
			c.claims.awaiting[t.serial] = w
			c.sendLocked(w.recall)
			answers = append(answers, w.answer)
		}
	}
	return answers
}

// AwaitReclaims waits until the claims that an earlier leader granted have been reclaimed or have lapsed.
func (t *Table) AwaitReclaims(ctx context.Context) error {
	t.mu.Lock()
	heir := t.heir
	t.mu.Unlock()
	if heir == nil {
		return nil
	}
	return awaitClosed(ctx, heir.gone, "the nodes to tell a new leader which files they use")
}

func awaitClosed(ctx context.Context, c <-chan struct{}, what string) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return dc.Errorf(dc.Unavailable, "claim", "", "waiting for %s: %w", what, ctx.Err())
	}
}

// takeTurn queues for the right to recall claims on ino, so that nodes get the file in the order in which they asked.
func (t *Table) takeTurn(ctx context.Context, ino file.Ino) (done func(), err error) {
	t.mu.Lock()
	f := t.fileLocked(ino)
	f.queued++
	t.mu.Unlock()
	leave := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		f.queued--
		t.tidyLocked(ino)
	}
	select {
	case f.turn <- struct{}{}:
		return func() { <-f.turn; leave() }, nil
	case <-ctx.Done():
		leave()
		return nil, dc.Errorf(dc.Unavailable, "claim", ino.String(), "waiting for other nodes' writes: %w", ctx.Err())
	}
}

func (t *Table) fileLocked(ino file.Ino) *fileClaims {
	f := t.claims[ino]
	if f == nil {
		f = &fileClaims{turn: make(chan struct{}, 1)}
		t.claims[ino] = f
	}
	return f
}

func (t *Table) tidyLocked(ino file.Ino) {
	if f := t.claims[ino]; len(f.holders) == 0 && f.queued == 0 && len(f.barriers) == 0 {
		delete(t.claims, ino)
	}
}

func (t *Table) holdersLocked(ino file.Ino) []*claim {
	if f := t.claims[ino]; f != nil {
		return f.holders
	}
	return nil
}

// othersLocked gives all that nodes other than node have claimed of ino.
func (t *Table) othersLocked(node dc.NodeID, ino file.Ino) (modes file.Claim) {
	for _, h := range t.holdersLocked(ino) {
		if h.conn.claims.node != node {
			modes |= h.modes
		}
	}
	return modes
}

// moveClaimsLocked ends the claims on files that are leaving the group, and tells their holders.
func (t *Table) moveClaimsLocked(which func(file.Ino) bool) {
	for ino, f := range t.claims {
		if !which(ino) {
			continue
		}
		for _, h := range slices.Clone(f.holders) {
			h.conn.sendLocked(Recall{Ino: ino, Modes: h.modes, Serial: h.serial, Moved: true})
			h.conn.releaseClaimLocked(ino, h.modes)
		}
	}
}

func (c *Conn) grantLocked(node dc.NodeID, ino file.Ino, want file.Claim) (serial uint64, err error) {
	t := c.table
	if c.ended || !time.Now().Before(c.until) {
		return 0, nil
	}
	if c.claims.files == nil {
		c.claims = connClaims{node: node, files: map[file.Ino]*claim{}, awaiting: map[uint64]awaited{}}
	}
	h := c.claims.files[ino]
	if h == nil {
		if len(c.claims.files) >= MaxHeld {
			return 0, dc.Errorf(dc.Busy, "claim", ino.String(), "node %s has %d files in use, the limit", node, MaxHeld)
		}
		h = &claim{conn: c}
		f := t.fileLocked(ino)
		c.claims.files[ino], f.holders = h, append(f.holders, h)
	}
	t.serial++
	h.modes, h.serial = h.modes|want, t.serial
	return h.serial, nil
}

func (c *Conn) sendLocked(r Recall) {
	c.claims.unsent = append(c.claims.unsent, r)
	c.wake()
}

// Recalls gives the recalls that are to be sent to the node; see [Conn.Kick].
func (c *Conn) Recalls() []Recall {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	unsent := c.claims.unsent
	c.claims.unsent = nil
	return unsent
}

// Release notes that the node has given up r.Modes, as granted up to r.Serial, and has answered recall r.Number.
func (c *Conn) Release(r Recall) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	h := c.claims.files[r.Ino]
	w, answers := c.claims.awaiting[r.Number]
	switch {
	case h == nil:
	case h.serial == r.Serial:
		c.releaseClaimLocked(r.Ino, r.Modes)
	case answers && r.Modes&^file.ClaimCache != 0: // the answer crossed a grant, and says nothing about that
		w.recall.Serial = h.serial
		c.sendLocked(w.recall)
		return
	}
	if w.insists && h != nil && h.modes&w.recall.Modes&c.table.othersLocked(c.claims.node, r.Ino).Conflicts() != 0 {
		w.recall.Serial = h.serial
		c.sendLocked(w.recall)
	} else if answers {
		delete(c.claims.awaiting, r.Number)
		close(w.answer)
	}
}

func (c *Conn) releaseClaimLocked(ino file.Ino, modes file.Claim) {
	h := c.claims.files[ino]
	if h.modes &^= modes; h.modes != 0 {
		return
	}
	delete(c.claims.files, ino)
	f := c.table.claims[ino]
	f.holders = slices.DeleteFunc(f.holders, func(o *claim) bool { return o == h })
	c.table.tidyLocked(ino)
}

// dropClaimsLocked ends the connection's claims, and the waits for its answers.
func (c *Conn) dropClaimsLocked() {
	for ino, h := range c.claims.files {
		c.releaseClaimLocked(ino, h.modes)
	}
	for _, w := range c.claims.awaiting {
		close(w.answer)
	}
	c.claims = connClaims{}
}

// inheritClaimsLocked takes over the claims of the connection that c replaces, since the node's programs are still
// running. Recalls that the old connection has not answered are sent again.
func (c *Conn) inheritClaimsLocked(old *Conn) {
	c.claims, old.claims = old.claims, connClaims{}
	c.claims.unsent = nil
	for _, h := range c.claims.files {
		h.conn = c
	}
	for _, w := range c.claims.awaiting {
		c.sendLocked(w.recall)
	}
}
