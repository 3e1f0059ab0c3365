package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// A node that does not answer is named within 2 s: firstTimeout, and then listTimeout for its copies.
const (
	firstTimeout = 1400 * time.Millisecond
	listTimeout  = 500 * time.Millisecond
	// quickTimeout replaces firstTimeout for a node that is said to be down, and where an answer is optional.
	quickTimeout = 250 * time.Millisecond
	// pageTimeout is for a node that has answered before.
	pageTimeout = 5 * time.Second

	parallelCalls = 64
)

// A source is where one node's lines are read: on that node, or in its copies if it does not answer.
type source struct {
	tree.Member
	copies *store.Snapshot
}

// A span is a range of keys of a source: after < key <= upTo.
type span struct {
	source
	after, upTo int64
}

// A note says why an answer is incomplete.
type note struct {
	Text    string `json:"note"`
	Missing string `json:"missing,omitempty"` // the node, if it did not answer
}

func missingNote(m tree.Missing, copies *store.Snapshot) note {
	text := fmt.Sprintf("%s did not answer (%v)", m.Node.Name, m.Err)
	if errors.Is(m.Err, dc.Unsupported) {
		text = m.Node.Name + " runs a version without /dc/log"
	} else if m.Node.ID == 0 {
		text = m.Node.Name + " is not a node of the cluster"
	}
	if copies != nil {
		text += "; its lines are shown up to " + time.Unix(0, copies.Last).UTC().Format(time.RFC3339) +
			", from copies in /dc/data"
	}
	return note{oneLine(text), m.Node.Name}
}

func lossNote(node string) note {
	return note{Text: node + " has lost lines: a file is damaged, or retention deleted them before they were read"}
}

// requestOf asks for all that passes a filter.
func requestOf(what dcpb.LogReadRequest_What, f logs.Filter) *dcpb.LogReadRequest {
	req := &dcpb.LogReadRequest{
		What: what, UpTo: math.MaxInt64, Uid: f.UID, Job: f.Job, Level: uint32(f.Level), Grep: f.Grep, Task: f.Task,
	}
	if f.Since.Unix() > 0 {
		req.SinceNs = f.Since.UnixNano()
	}
	if f.Until.Unix() > 0 {
		req.UntilNs = f.Until.UnixNano()
	} else if !f.Until.IsZero() {
		req.UntilNs = 1
	}
	return req
}

// check refuses a request before any node does, whose refusal would look like a failure of that node.
func (s *Service) check(ctx context.Context, f logs.Filter) (who dc.Principal, err error) {
	who, _ = dc.PrincipalOf(ctx)
	_, err = s.scanOf(who, requestOf(dcpb.LogReadRequest_LINES, f), f.Node)
	return who, err
}

// members returns the node with that name, or all if it is "". A name that is no member's gets the ID 0.
func (s *Service) members(name string) []tree.Member {
	if name == "" {
		return s.env.Directory.Members()
	}
	if m, ok := s.env.Directory.Named(name); ok {
		return []tree.Member{m}
	}
	return []tree.Member{{Name: name}}
}

// gather sends one request to many nodes. Both results are in the order of the nodes' ids.
func (s *Service) gather(
	ctx context.Context, nodes []tree.Member, req *dcpb.LogReadRequest, timeout time.Duration,
) (answers []tree.Answer[dcpb.LogReadReply], missing []tree.Missing) {
	if s.isAudit() {
		req = proto.CloneOf(req)
		req.Audit = true
	}
	byTimeout := map[time.Duration][]tree.Member{}
	for _, m := range nodes {
		switch {
		case m.ID == 0:
			missing = append(missing, tree.Missing{Node: m, Err: dc.NotFound})
		case m.Down:
			byTimeout[quickTimeout] = append(byTimeout[quickTimeout], m)
		default:
			byTimeout[timeout] = append(byTimeout[timeout], m)
		}
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for timeout, nodes := range byTimeout {
		wg.Go(func() {
			a, m := tree.Gather[dcpb.LogReadReply](ctx, s.env.Fanout, tree.Call{
				Method: dcpb.Log_Read_FullMethodName, Request: req, Nodes: nodes, Timeout: timeout,
			})
			mu.Lock()
			defer mu.Unlock()
			answers, missing = append(answers, a...), append(missing, m...)
		})
	}
	wg.Wait()
	slices.SortFunc(answers, func(a, b tree.Answer[dcpb.LogReadReply]) int { return cmp.Compare(a.Node.ID, b.Node.ID) })
	slices.SortFunc(missing, func(a, b tree.Missing) int { return cmp.Compare(a.Node.ID, b.Node.ID) })
	return answers, missing
}

// ask sends a request to one source.
func (s *Service) ask(ctx context.Context, from source, req *dcpb.LogReadRequest) (*dcpb.LogReadReply, error) {
	if from.copies == nil {
		from.Down = false
		timeout := pageTimeout + time.Duration(req.WaitMs)*time.Millisecond
		answers, missing := s.gather(ctx, []tree.Member{from.Member}, req, timeout)
		if len(missing) > 0 {
			return nil, missing[0].Err
		}
		return answers[0].Reply, nil
	}
	who, _ := dc.PrincipalOf(ctx)
	scan, err := s.scanOf(who, req, from.Name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	return answer(ctx, from.copies, req.What, scan)
}

func (s *Service) mayReadCopies() bool {
	// The client's cache might still list them, and reading them would then wait.
	stalled := func(r tree.ReplicaStatus) bool { return r.Kind == dc.KindData && !r.NoQuorumSince.IsZero() }
	return !s.env.Worker && !slices.ContainsFunc(s.env.Replicas.Status(), stalled) // a worker may read only its own
}

// copiesOf returns nil if the node has no copies, or if they cannot be listed at once, as without a quorum.
func (s *Service) copiesOf(ctx context.Context, node string) *store.Snapshot {
	if !s.mayReadCopies() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	// After an error it may have the older lines, and the note of a missing node says where they end.
	v, _ := store.Copies(ctx, s.archive, node, store.Floor(s.retention(), s.store.Now()))
	if v.Last <= v.Floor {
		return nil
	}
	return v
}

// survey finds out which keys each node has. For a node that does not answer it looks into copies first, and adds to
// that map what it finds in /dc/data. It adds nil if it finds nothing.
func (s *Service) survey(
	ctx context.Context, nodes []tree.Member, copies map[string]*store.Snapshot,
) (spans []span, notes []note) {
	answers, missing := s.gather(ctx, nodes, requestOf(dcpb.LogReadRequest_END, logs.Filter{}), firstTimeout)
	for _, a := range answers {
		spans = append(spans, span{source{Member: a.Node}, a.Reply.After, a.Reply.UpTo})
	}
	listing, cancel := context.WithTimeout(ctx, listTimeout) // for all of them together
	defer cancel()
	found := make([]*store.Snapshot, len(missing))
	inParallel(len(missing), func(i int) {
		var tried bool
		if found[i], tried = copies[missing[i].Node.Name]; !tried && !errors.Is(missing[i].Err, dc.Unsupported) {
			found[i] = s.copiesOf(listing, missing[i].Node.Name)
		}
	})
	for i, m := range missing {
		if copies[m.Node.Name] = found[i]; found[i] != nil {
			spans = append(spans, span{source{m.Node, found[i]}, found[i].Floor, found[i].Last})
		}
		notes = append(notes, missingNote(m, found[i]))
	}
	return spans, notes
}

func inParallel(n int, do func(i int)) {
	if n == 1 {
		do(0)
		return
	}
	var g errgroup.Group
	g.SetLimit(parallelCalls)
	for i := range n {
		g.Go(func() error { do(i); return nil })
	}
	_ = g.Wait() // none fails
}

// Nodes lists the names of the members, sorted.
func (s *Service) Nodes() (names []string) {
	for _, m := range s.members("") {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return names
}

// HasNode tells whether a name is a member's, or that of a former member whose copies are still there.
func (s *Service) HasNode(ctx context.Context, name string) bool {
	_, ok := s.env.Directory.Named(name)
	return ok || s.copiesOf(ctx, name) != nil
}

// Jobs lists, sorted, the jobs whose lines the caller can read on the nodes that answer, or in the copies of
// former nodes.
func (s *Service) Jobs(ctx context.Context) (names []string) {
	answers, _ := s.gather(ctx, s.members(""), requestOf(dcpb.LogReadRequest_JOBS, logs.Filter{}), firstTimeout)
	for _, a := range answers {
		names = append(names, a.Reply.Jobs...)
	}
	names = append(names, s.formerJobs(ctx, answers)...)
	slices.Sort(names)
	return slices.Compact(names)
}

// Status sums up the nodes that answer.
type Status struct {
	Nodes                       int
	Missing                     []string
	DiskBytes, CopiedBytes      int64
	Segments, UncopiedSegments  int64
	ReceivedLines, DroppedLines uint64   // since each daemon started
	Syslog, Problems            []string // each begins with the name of a node
}

// Status asks all nodes.
func (s *Service) Status(ctx context.Context) Status {
	answers, missing := s.gather(ctx, s.members(""), requestOf(dcpb.LogReadRequest_STATUS, logs.Filter{}), firstTimeout)
	sum := Status{Nodes: len(answers), Missing: tree.Names(missing)}
	for _, a := range answers {
		st := a.Reply.GetStatus()
		sum.DiskBytes += st.GetDiskBytes()
		sum.CopiedBytes += st.GetCopiedBytes()
		sum.Segments += st.GetSegments()
		sum.UncopiedSegments += st.GetUncopiedSegments()
		sum.ReceivedLines += st.GetReceivedLines()
		sum.DroppedLines += st.GetDroppedLines()
		if address := st.GetSyslogAddress(); address != "" {
			sum.Syslog = append(sum.Syslog, a.Node.Name+"="+address)
		}
		if problem := st.GetProblem(); problem != "" {
			sum.Problems = append(sum.Problems, a.Node.Name+": "+problem)
		}
	}
	return sum
}
