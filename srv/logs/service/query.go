package service

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

const (
	emitBytes      = 64 << 10
	maxResultBytes = 32 << 20

	retryPause   = time.Second      // before a follower asks a failed node again
	membersPause = 10 * time.Second // between a follower's looks for nodes that have joined or left
)

var errEnough = errors.New("the limit is reached")

// A Search is a query whose end has been fixed: without Follow it has the lines that there were when it began.
type Search struct {
	s     *Service
	query logs.Query
	began time.Time
	tail  bool // it wants no lines from before began
	spans []span
	notes []note
	done  func()

	// What run has done, beside lowering the Limit of query.
	narrowed bool             // spans begin with the Last lines
	passed   map[string]int64 // by node: the key of the last line
}

// An output takes what a search finds. Its functions are called one at a time.
type output struct {
	line  func(node string, l *store.Line) error
	note  func(note)
	flush func() error // nothing more is at hand
}

// Begin starts a query for the principal of ctx. The caller must call [Search.Print].
func (s *Service) Begin(ctx context.Context, q logs.Query) (*Search, error) {
	search, err := s.beginWithMembers(ctx, q)
	if err != nil || !s.mayReadCopies() {
		return search, err
	}
	former, unlisted := s.formerSpans(ctx, q.Filter, search.spans)
	search.spans, search.notes = append(former, search.spans...), append(search.notes, unlisted...)
	return search, nil
}

func (s *Service) beginWithMembers(ctx context.Context, q logs.Query) (*Search, error) {
	who, err := s.check(ctx, q.Filter)
	if err != nil {
		return nil, err
	}
	if q.Node != "" && !s.HasNode(ctx, q.Node) {
		return nil, dc.Errorf(dc.Invalid, "", "", "node=%.64q: there is no such node", q.Node)
	}
	search := &Search{s: s, query: q, began: s.env.Now(), passed: map[string]int64{}}
	if search.done, err = s.admitReader(who.UID); err != nil {
		return nil, err
	}
	search.spans, search.notes = s.survey(ctx, s.members(q.Node), map[string]*store.Snapshot{})
	if err := ctx.Err(); err != nil {
		search.done()
		return nil, err
	}
	return search, nil
}

// Tail is Begin for all lines from now on.
func (s *Service) Tail(ctx context.Context) (*Search, error) {
	search, err := s.beginWithMembers(ctx, logs.Query{Follow: true})
	if err != nil {
		return nil, err
	}
	search.tail = true
	for i := range search.spans {
		search.spans[i].after = search.spans[i].upTo
	}
	return search, nil
}

// Print passes the answer to emit in pieces, as text or JSON lines. ctx must have the principal that Begin had.
func (q *Search) Print(ctx context.Context, emit func([]byte) error) error {
	var buf []byte
	var text printer
	flush := func() error {
		defer func() { buf = buf[:0] }()
		return emit(buf)
	}
	err := q.run(ctx, output{
		flush: flush,
		line: func(node string, l *store.Line) error {
			if q.query.JSON {
				r := recordOf(node, l)
				buf = r.AppendJSON(buf)
			} else {
				buf = text.append(buf, node, l)
			}
			if len(buf) < emitBytes {
				return nil
			}
			return flush()
		},
		note: func(n note) {
			if q.query.JSON {
				object, _ := json.Marshal(n) // no field can fail
				buf = append(append(buf, object...), '\n')
			} else {
				buf = n.appendText(buf)
			}
		},
	})
	return errors.Join(err, flush())
}

func (n note) appendText(b []byte) []byte { return fmt.Appendf(b, "# %s\n", n.Text) }

// Search implements logs.Searcher.
func (s *Service) Search(ctx context.Context, q logs.Query) (result logs.Result, err error) {
	q.Follow = false
	search, err := s.Begin(ctx, q)
	if err != nil {
		return result, err
	}
	bytes := 0
	err = search.run(ctx, output{
		flush: func() error { return nil },
		line: func(node string, l *store.Line) error {
			if bytes += len(l.Text); len(result.Records) == logs.MaxLast || bytes > maxResultBytes {
				result.Notes = append(result.Notes, "more lines match than can be shown")
				return errEnough
			}
			result.Records = append(result.Records, recordOf(node, l))
			return nil
		},
		note: func(n note) {
			if result.Notes = append(result.Notes, n.Text); n.Missing != "" {
				result.Missing = append(result.Missing, n.Missing)
			}
		},
	})
	return result, err
}

func (q *Search) run(ctx context.Context, out output) error {
	defer q.done()
	line := out.line
	out.line = func(node string, l *store.Line) error {
		if err := line(node, l); err != nil {
			return err
		}
		if q.passed[node] = l.Key; q.query.Limit == 1 {
			return errEnough
		}
		q.query.Limit -= min(q.query.Limit, 1)
		return nil
	}
	err := q.narrowToLast(ctx)
	if err == nil {
		err = q.history(ctx, out)
	}
	told := map[string]bool{}
	for _, n := range q.notes {
		if !told[n.Text] {
			told[n.Text] = true
			out.note(n)
		}
	}
	if err == nil && q.query.Follow {
		err = q.follow(ctx, out)
	}
	if err == errEnough {
		return nil
	}
	return err
}

// narrowToLast reads backwards to find where the newest lines begin. They are then read again, which needs no memory.
func (q *Search) narrowToLast(ctx context.Context) error {
	if q.query.Last == 0 || q.narrowed {
		return nil
	}
	req := requestOf(dcpb.LogReadRequest_LINES, q.query.Filter)
	req.Reverse = true
	m, oldest := q.s.newMerge(q.spans, req), map[string]int64{}
	req.MaxBytes = min(req.MaxBytes, uint32(max(minPageBytes, 256*min(q.query.Last, logs.MaxLast))))
	for range q.query.Last {
		st, err := m.next(ctx)
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		oldest[st.Name] = st.Key
	}
	for i := range q.spans {
		sp := &q.spans[i]
		if key := oldest[sp.Name]; key == 0 {
			sp.after = sp.upTo
		} else { // a name that a former node has had too has two spans
			sp.after = min(max(sp.after, key-1), sp.upTo)
		}
	}
	q.notes, q.narrowed = append(q.notes, m.notes...), true
	return nil
}

func (q *Search) history(ctx context.Context, out output) error {
	m := q.s.newMerge(q.spans, requestOf(dcpb.LogReadRequest_LINES, q.query.Filter))
	m.beforeFetch = out.flush
	defer func() { q.notes = append(q.notes, m.notes...) }()
	for {
		st, err := m.next(ctx)
		if err == nil {
			err = out.line(st.Name, &st.Line)
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// An arrival is what a follower has heard of one node: a page, or that the node has failed or is back.
type arrival struct {
	node  string
	lines []byte
	notes []note
}

// follow passes on new lines in the order in which they arrive here. It ends at the query's Until.
func (q *Search) follow(ctx context.Context, out output) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	polling, cancel := context.WithCancel(ctx)
	defer cancel()
	var until <-chan time.Time
	if !q.query.Until.IsZero() {
		until = time.After(q.query.Until.Sub(q.s.env.Now()) + retryPause) // the last lines are still on their way
	}
	arrivals, members := make(chan arrival), time.NewTicker(membersPause)
	defer members.Stop()
	known, polled := map[dc.NodeID]span{}, map[dc.NodeID]bool{}
	for _, sp := range q.spans {
		known[sp.ID] = sp
	}
	start := func(first bool) {
		nodes := q.s.members(q.query.Node)
		for _, m := range nodes {
			if polled[m.ID] || m.ID == 0 {
				continue
			}
			polled[m.ID] = true
			seen, ok := known[m.ID]
			answered, filter := ok && seen.copies == nil, q.query.Filter
			if !answered && (q.tail || q.query.Last > 0) && filter.Since.Before(q.began) {
				filter.Since = q.began
			}
			sp := span{source{Member: m}, seen.upTo, math.MaxInt64}
			wg.Go(func() { q.poll(polling, sp, filter, len(nodes), first && !answered, arrivals) })
		}
	}
	for start(true); ; {
		if err := out.flush(); err != nil {
			return err
		}
		select {
		case a := <-arrivals:
			for _, n := range a.notes {
				out.note(n)
			}
			for d := store.NewDecoder(a.lines); d.Next(); {
				if err := out.line(a.node, &d.Line); err != nil {
					return err
				}
			}
		case <-members.C:
			start(false)
		case <-until:
			return nil
		case <-q.s.stopping:
			return errStopping()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// poll asks one of so many nodes for its new lines, until ctx ends or the node leaves the cluster.
func (q *Search) poll(ctx context.Context, sp span, f logs.Filter, nodes int, failed bool, arrivals chan<- arrival) {
	req, damaged := requestOf(dcpb.LogReadRequest_LINES, f), false
	req.MaxBytes = uint32(max(minPageBytes, mergeBytes/nodes))
	for ctx.Err() == nil {
		if req.WaitMs = 0; !failed {
			req.WaitMs = uint32(maxWait.Milliseconds())
		}
		reply, err := q.s.ask(ctx, sp.source, sp.request(req))
		a := arrival{node: sp.Name, lines: reply.GetLines()}
		if err != nil && !failed {
			a.notes = append(a.notes, missingNote(tree.Missing{Node: sp.Member, Err: err}, nil))
		} else if err == nil && failed {
			a.notes = append(a.notes, note{Text: sp.Name + " answers again"})
		}
		if reply.GetDamaged() && !damaged {
			a.notes = append(a.notes, lossNote(sp.Name))
		}
		damaged = reply.GetDamaged()
		if (len(a.lines) > 0 || len(a.notes) > 0) && ctx.Err() == nil {
			select {
			case arrivals <- a:
			case <-ctx.Done():
			}
		}
		if failed = err != nil; !failed {
			if sp.after = reply.After; reply.After >= reply.UpTo {
				retry.Sleep(ctx, waitPause)
			}
		} else if m, _ := q.s.env.Directory.Member(sp.ID); m.Removed || !retry.Sleep(ctx, retryPause) {
			return
		}
	}
}
