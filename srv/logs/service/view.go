package service

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sort"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

const (
	// maxSpans bounds what a view remembers of how it has grown. Beyond that, the older half is forgotten.
	maxSpans = 16_384
	// seekBytes is how far a reader merges to reach an offset. For a longer way it bisects first.
	seekBytes = 512 << 10
	// sparseSeekBytes replaces it for the lines of one job or user, which may be spread over many blocks.
	sparseSeekBytes = 32 << 10
	// aheadBytes is merged at once for a reader that goes straight on, as far as the lines have been fetched.
	aheadBytes = 256 << 10
	// maxEstimateNodes is the largest cluster in which a file that is not open has a size.
	maxEstimateNodes = 32
)

// A View is the log as a file that only grows: the lines that the nodes had when it was first measured, merged by
// time, and then in the same way what they have gained at each later measurement. So a byte never changes, however late
// a node answers. It is safe for concurrent use.
type View struct {
	s      *Service
	who    dc.Principal
	filter logs.Filter // only Node and Job

	turn    chan struct{} // holds a token while the fields below are used
	extents []*extent
	spans   int
	size    int64
	newest  int64                      // key
	ends    map[string]int64           // by node: the key up to which its lines are in the file
	copies  map[string]*store.Snapshot // see survey
	missing map[string]bool            // the nodes whose absence is noted in the file

	listedWith membership // when the lines of former nodes were last looked for
}

// An extent is what one measurement has added to a view. It does not change.
type extent struct {
	off, lineBytes int64
	spans          []span
	notes          []byte // follow the lines
}

func (e *extent) end() int64 { return e.off + e.lineBytes + int64(len(e.notes)) }

// NewView makes an empty View of one node's or job's lines, or of all, as the principal of ctx may see them.
func (s *Service) NewView(ctx context.Context, node, job string) (*View, error) {
	filter := logs.Filter{Node: node, Job: job}
	who, err := s.check(ctx, filter)
	if err != nil {
		return nil, err
	}
	return s.newView(who, filter), nil
}

func (s *Service) newView(who dc.Principal, filter logs.Filter) *View {
	return &View{
		s: s, who: who, filter: filter, turn: make(chan struct{}, 1),
		ends: map[string]int64{}, copies: map[string]*store.Snapshot{}, missing: map[string]bool{},
	}
}

// Estimate is the size that a new View would have, counting only nodes that answer at once. In a large cluster it is 0,
// because the kernel also asks for the size of a file that is about to be opened for appending.
func (s *Service) Estimate(ctx context.Context, node, job string) (size int64) {
	nodes := slices.DeleteFunc(slices.Clone(s.members(node)), func(m tree.Member) bool { return m.Down })
	who, _ := dc.PrincipalOf(ctx)
	refused := s.restrict(&store.Selection{Job: job}, s.env.Access().Quiet(), who, dcpb.LogReadRequest_SIZE, node)
	if len(nodes) > maxEstimateNodes || refused != nil {
		return 0
	}
	answers, _ := s.gather(ctx, nodes, requestOf(dcpb.LogReadRequest_SIZE, logs.Filter{Job: job}), quickTimeout)
	for _, a := range answers {
		size += textSize(a.Node.Name, a.Reply)
	}
	return size
}

func textSize(node string, reply *dcpb.LogReadReply) int64 {
	return store.Size{Lines: reply.GetLineCount(), Bytes: reply.GetLineBytes()}.Text(node)
}

// Serves tells whether the view shows what the principal of ctx may see.
func (v *View) Serves(ctx context.Context) bool {
	who, ok := dc.PrincipalOf(ctx)
	return ok && who.Identity() == v.who.Identity()
}

// Grow adds what the nodes have gained. It returns the size, and when the view's nodes last logged anything.
func (v *View) Grow(ctx context.Context) (size int64, modified time.Time, err error) {
	if err := v.lock(ctx); err != nil {
		return 0, modified, err
	}
	defer v.unlock()
	ctx = dc.WithPrincipal(ctx, v.who)
	nodes := slices.Clone(v.s.members(v.filter.Node))
	for i, m := range nodes {
		nodes[i].Down = m.Down || v.missing[m.Name] // tail asks for the size several times before it prints
	}
	spans, notes := v.s.survey(ctx, nodes, v.copies)
	if now := v.s.membership(); v.listedWith != now && v.s.mayReadCopies() {
		v.listedWith = now
		former, unlisted := v.s.formerSpans(ctx, v.filter, spans)
		spans, notes = append(former, spans...), append(notes, unlisted...)
	}
	for i := range spans {
		spans[i].after = max(spans[i].after, v.ends[spans[i].Name])
	}
	spans = slices.DeleteFunc(spans, func(sp span) bool { return sp.after >= sp.upTo })
	sizes, failures := v.measure(ctx, spans)
	if err := ctx.Err(); err != nil {
		v.listedWith = membership{}
		return 0, modified, err
	}
	e := &extent{off: v.size}
	for i, sp := range spans {
		if failures[i] != nil {
			notes = append(notes, missingNote(tree.Missing{Node: sp.Member, Err: failures[i]}, nil))
			if sp.copies != nil {
				v.copies[sp.Name] = nil // or every later measurement would wait for them
			}
		} else if v.ends[sp.Name] = sp.upTo; sizes[i] > 0 {
			e.spans, e.lineBytes, v.newest = append(e.spans, sp), e.lineBytes+sizes[i], max(v.newest, sp.upTo)
		}
	}
	missing := map[string]bool{}
	for _, n := range notes {
		if missing[n.Missing] = true; !v.missing[n.Missing] {
			e.notes = n.appendText(e.notes)
		}
	}
	v.missing = missing
	if v.add(e); v.newest != 0 {
		modified = time.Unix(0, v.newest)
	}
	return v.size, modified, nil
}

func (v *View) add(e *extent) {
	if e.end() == e.off {
		return
	}
	v.extents, v.spans, v.size = append(v.extents, e), v.spans+1+len(e.spans), e.end()
	if v.spans > maxSpans {
		half := len(v.extents) / 2
		for _, old := range v.extents[:half] {
			v.spans -= 1 + len(old.spans)
		}
		v.extents = slices.Clone(v.extents[half:])
	}
}

func (v *View) measure(ctx context.Context, spans []span) (sizes []int64, failures []error) {
	req := v.request(dcpb.LogReadRequest_SIZE)
	sizes, failures = make([]int64, len(spans)), make([]error, len(spans))
	inParallel(len(spans), func(i int) {
		if sp := spans[i]; sp.after < sp.upTo {
			reply, err := v.s.ask(ctx, sp.source, sp.request(req))
			sizes[i], failures[i] = textSize(sp.Name, reply), err
		}
	})
	return sizes, failures
}

func (v *View) request(what dcpb.LogReadRequest_What) *dcpb.LogReadRequest {
	req := requestOf(what, v.filter)
	req.Exact = true
	return req
}

// locate returns the extent that has an offset, or nil beyond the end.
func (v *View) locate(ctx context.Context, off int64) (*extent, error) {
	if err := v.lock(ctx); err != nil {
		return nil, err
	}
	defer v.unlock()
	if off >= v.size {
		return nil, nil
	}
	i := sort.Search(len(v.extents), func(i int) bool { return v.extents[i].off > off })
	if i == 0 {
		return nil, dc.Errorf(dc.Stale, "", "", "the file has been open too long to seek back so far; open it again")
	}
	return v.extents[i-1], nil
}

func (v *View) seekBytes() int64 {
	if v.filter.Job != "" || v.who.UID != 0 {
		return sparseSeekBytes
	}
	return seekBytes
}

// seek finds a key at which the extent can be cut shortly before an offset. It returns the spans after the cut, and
// the offset of the cut. It measures from the end, since retention may have deleted the first lines. If that is known
// to be so, it does not settle for the start of the extent while there may be another cut.
func (v *View) seek(ctx context.Context, e *extent, off int64, deleted bool) (spans []span, at int64, err error) {
	low, high, highOff := e.spans[0].after, e.spans[0].upTo, e.off+e.lineBytes
	for _, sp := range e.spans {
		low, high = min(low, sp.after), max(high, sp.upTo)
	}
	for spans, at = e.spans, e.off; (deleted || off-at > v.seekBytes()) && high-low > 1; {
		key := low + (high-low)/2
		between, after := slices.Clone(e.spans), slices.Clone(e.spans)
		for i, sp := range e.spans {
			after[i].after = max(sp.after, key)
			between[i].after, between[i].upTo = after[i].after, min(sp.upTo, high)
		}
		sizes, failures := v.measure(ctx, between)
		keyOff, tooLow := highOff, false
		for i, size := range sizes {
			if keyOff -= size; errors.Is(failures[i], dc.Stale) {
				tooLow = true
			} else if failures[i] != nil {
				return nil, 0, cmp.Or(ctx.Err(), errRead(e.spans[i].Name, failures[i]))
			}
		}
		switch {
		case tooLow:
			low = key
		case keyOff <= off:
			spans, at, low, deleted = after, keyOff, key, false
		default:
			high, highOff = key, keyOff
		}
	}
	return spans, at, nil
}

func (v *View) lock(ctx context.Context) error {
	select {
	case v.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (v *View) unlock() { <-v.turn }

// A Reader reads a View at any offset. It is safe for concurrent use.
type Reader struct {
	view *View
	done func()

	turn    chan struct{} // holds a token during a read
	gave    bool          // the last read has returned data
	buf     []byte
	bufOff  int64
	extent  *extent
	merge   *merge // of extent, positioned after buf; or nil
	printer printer
}

// NewReader counts against MaxReaders until it is closed.
func (v *View) NewReader() (*Reader, error) {
	done, err := v.s.admitReader(v.who.UID)
	if err != nil {
		return nil, err
	}
	return &Reader{view: v, done: done, turn: make(chan struct{}, 1)}, nil
}

// Close does not block.
func (r *Reader) Close() { r.done() }

// ReadAt is short only at the end, and when ctx ends. A reader that arrives at the end gets 0 bytes once, so that cat
// ends however busy the log is. Any other read at the end makes the view grow first.
func (r *Reader) ReadAt(ctx context.Context, dst []byte, off int64) (n int, err error) {
	select {
	case r.turn <- struct{}{}:
		defer func() { r.gave = n > 0; <-r.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	ctx = dc.WithPrincipal(ctx, r.view.who)
	for mayGrow := !r.gave; n < len(dst) && err == nil; {
		at := off + int64(n)
		if at >= r.bufOff && at < r.bufEnd() {
			n += copy(dst[n:], r.buf[at-r.bufOff:])
			continue
		}
		var e *extent
		switch e, err = r.view.locate(ctx, at); {
		case err != nil:
		case e != nil:
			err = r.fill(ctx, e, at, len(dst)-n)
		case n == 0 && mayGrow:
			_, _, err = r.view.Grow(ctx)
			mayGrow = false
		default:
			return n, nil
		}
	}
	if err != nil && err == ctx.Err() { // the next read goes on from here
		if at := off + int64(n); at >= r.bufOff && at < r.bufEnd() {
			n += copy(dst[n:], r.buf[at-r.bufOff:])
		}
		if n > 0 {
			return n, nil
		}
	} else if err != nil {
		r.buf, r.merge, n = nil, nil, 0
	}
	return n, err
}

func (r *Reader) bufEnd() int64 { return r.bufOff + int64(len(r.buf)) }

// fill replaces the buffer by one that has the offset. It keeps the lines on the way there, since tail reads backwards.
// It fetches pages only until it has the needed bytes.
func (r *Reader) fill(ctx context.Context, e *extent, off int64, need int) error {
	linesEnd := e.off + e.lineBytes
	if r.buf, r.bufOff = r.buf[:0], r.bufEnd(); off >= linesEnd {
		r.buf, r.bufOff, r.merge = append(r.buf, e.notes...), linesEnd, nil
		return nil
	}
	if r.extent != e || off < r.bufOff || off > r.bufOff+r.view.seekBytes() {
		r.merge = nil
	}
	enough := func() error {
		if r.bufEnd() >= off+int64(need) {
			return errEnough
		}
		return nil
	}
	for deleted := false; r.merge == nil || r.bufEnd() < min(off+aheadBytes, linesEnd); {
		if r.merge == nil {
			spans, at, err := r.view.seek(ctx, e, off, deleted)
			if err != nil {
				return err
			}
			r.buf, r.bufOff, r.extent = r.buf[:0], at, e
			r.merge = r.view.s.newMerge(spans, r.view.request(dcpb.LogReadRequest_LINES))
		}
		r.merge.beforeFetch = enough
		st, err := r.merge.next(ctx)
		if err == nil {
			r.buf = r.printer.append(r.buf, st.Name, &st.Line)
		}
		switch {
		case err == io.EOF || r.bufEnd() > linesEnd:
			return dc.Errorf(dc.Stale, "", "", "a node has lost lines since the file was opened; open it again")
		case err == errEnough:
			return nil
		case errors.Is(err, dc.Stale) && !deleted: // perhaps only lines before the offset are gone
			r.merge, deleted = nil, true
		case err != nil:
			return err
		}
	}
	return nil
}
