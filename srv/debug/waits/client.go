package waits

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/debug"
	"missingos/srv/debug/waits/waitspb"
	"missingos/srv/tree"
)

const (
	// MaxRounds is how often the nodes are asked for one report. Each lock outside the job on a cycle takes a round.
	MaxRounds = 8
	// MaxListed is how many holders of a lock, and how many sockets of a thread, a report has.
	MaxListed = 16
	// confirmAfter is for how long a cycle must last.
	confirmAfter = 100 * time.Millisecond
	// lastRoundAfter leaves a round and a listing time to end within the deadline of a read of the mount.
	lastRoundAfter = dc.OpTimeout - 2*tree.NodeTimeout - time.Second
)

// A Client makes reports for the principal of each call's context. It is safe for concurrent use.
type Client struct {
	Debug *debug.Client
	Locks *client.Lock
	Data  *client.Data
}

// A search is the state of one report. What it asks for only grows, so each snapshot covers what the last one did.
type search struct {
	*Client
	job         uint64
	nodes       debug.Placement // also those without tasks
	asked       map[dc.NodeID]bool
	locks       map[synth.LockID]bool // true if somebody wants it shared
	connections map[connection]bool
	listings    map[synth.LockID]listing
	missing     []debug.Missing

	storeErr, dataErr error // of the leaders of /dc/lock and /dc/data, which are then not asked again
}

// Report describes the waits of a job. A node or a lock service that does not answer is named in the report.
func (c *Client) Report(ctx context.Context, job uint64) (*Report, error) {
	began := time.Now()
	placed, err := c.Debug.Placement(ctx, job)
	if err != nil {
		return nil, err
	}
	s := &search{
		Client: c, job: job, nodes: placed, asked: map[dc.NodeID]bool{},
		locks: map[synth.LockID]bool{}, connections: map[connection]bool{},
	}
	before := newSnapshot(nil)
	for round := 1; ; round++ {
		now, err := s.ask(ctx)
		if err != nil {
			return nil, err
		}
		deadlocks, suspects := findCycles(before, now)
		seenDeadlocks, seenSuspects := findCycles(now, now)
		unconfirmed := len(seenDeadlocks) > len(deadlocks) || len(seenSuspects) > len(suspects)
		more := s.widen(now) || unconfirmed
		if late := time.Since(began) > lastRoundAfter; !more || round == MaxRounds || late {
			report := now.report(deadlocks, suspects)
			s.addGaps(report, more, round)
			return report, nil
		}
		if unconfirmed {
			if !retry.Sleep(ctx, confirmAfter) {
				return nil, ctx.Err()
			}
		}
		s.list(ctx)
		before = now
	}
}

// ask makes one round. A node that fails is left out of the later ones.
func (s *search) ask(ctx context.Context) (*snapshot, error) {
	call := tree.Call{Method: waitspb.Waits_Sample_FullMethodName, Request: s.request()}
	answers, missing, err := debug.AskPlaced[waitspb.SampleReply](ctx, s.Debug, s.nodes, call)
	now, answered := newSnapshot(s.listings), debug.Placement{}
	for _, a := range answers {
		now.add(a.Node.Name, a.Reply)
		answered[a.Node.ID] = s.nodes[a.Node.ID]
	}
	for node := range s.nodes {
		s.asked[node] = true
	}
	s.nodes, s.missing = answered, append(s.missing, missing...)
	return now, err
}

// widen adds to the request what the threads of a snapshot wait for, and tells whether any of that is new.
func (s *search) widen(now *snapshot) bool {
	known, peers := len(s.locks)+len(s.connections), map[string]bool{}
	for _, t := range now.threads {
		if lock := decodeID(t.Lock.GetId()); lock != (synth.LockID{}) {
			s.locks[lock] = s.locks[lock] || !t.Lock.Exclusive
		}
		for _, socket := range t.Sockets {
			if peer := peerOf(socket); peer.local != "" && t.of.InJob {
				ip, _, _ := net.SplitHostPort(peer.local)
				s.connections[peer], peers[ip] = true, true
			}
		}
	}
	if len(peers) > 0 {
		for _, m := range s.Debug.Directory.Members() {
			if ip, _, _ := net.SplitHostPort(m.Address); peers[ip] {
				s.include(m.ID)
			}
		}
	}
	return len(s.locks)+len(s.connections) > known
}

func (s *search) request() *waitspb.SampleRequest {
	req := &waitspb.SampleRequest{Job: s.job}
	for lock := range s.locks {
		req.Locks = append(req.Locks, encodeID(lock))
	}
	for c := range s.connections {
		req.Connections = append(req.Connections,
			&waitspb.Connection{Local: c.local, Remote: c.remote, Network: c.network})
	}
	return req
}

// include has a node asked from the next round on, and returns its name.
func (s *search) include(node dc.NodeID) string {
	if !s.asked[node] {
		s.nodes[node] = nil
	}
	m, _ := s.Debug.Directory.Member(node)
	return cmp.Or(m.Name, node.String())
}

// addGaps says what the report lacks.
func (s *search) addGaps(r *Report, unfinished bool, rounds int) {
	for _, m := range s.missing {
		r.Missing = append(r.Missing, Missing{Node: m.Node, Tasks: m.Tasks, Error: m.Err.Error()})
	}
	slices.SortFunc(r.Missing, func(a, b Missing) int { return cmp.Compare(a.Node, b.Node) })
	if err := cmp.Or(s.storeErr, s.dataErr); err != nil {
		r.Incomplete = append(r.Incomplete, "holders outside the job may be missing: "+err.Error())
	}
	if unfinished {
		r.Incomplete = append(r.Incomplete,
			fmt.Sprintf("there were still new waits in sample %d: read again, or freeze the job", rounds))
	}
}
