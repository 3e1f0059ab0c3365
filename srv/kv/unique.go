package kv

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Unique indexes of tables in several groups (docs/design/unique.md). The invariant: a value is reserved from before
// the other groups are asked about it until the command that writes it has been applied, or never can be.

// A Prober is [Peers] with what unique indexes need. client.KV is one.
type Prober interface {
	// Probe asks the groups that serve the request's spans who has its values.
	Probe(ctx context.Context, home dc.GroupID, r *dcpb.KVProbeRequest) ([]*command.KVValueHolder, error)
	// AwaitIntents returns when the transactions have ended that have locked rows of the table now.
	AwaitIntents(ctx context.Context, home dc.GroupID, table uint64, index string) error
	// HasDuplicates reads a whole index, and tells whether two rows have the same value.
	HasDuplicates(ctx context.Context, home dc.GroupID, table uint64, spec *command.KVIndexSpec) (bool, error)
}

const (
	// probeRounds is how often a leader asks about values that an unfinished change uses. The command is then refused,
	// which frees the rows of a transaction, and the client tries again.
	probeRounds = 6
	probeValues = 1024 // in one request
)

// reservations are the values that a leader's commands may be about to write.
type reservations struct {
	mu    sync.Mutex
	count map[string]int
}

func (r *reservations) add(checks []kv.UniqueCheck, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.count) == 0 {
		r.count = map[string]int{}
	}
	for _, c := range checks {
		for _, value := range c.Values {
			if r.count[string(value)] += n; r.count[string(value)] == 0 {
				delete(r.count, string(value))
			}
		}
	}
}

func (r *reservations) holders(g dc.GroupID, values [][]byte) (all []*command.KVValueHolder) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, value := range values {
		if r.count[string(value)] > 0 {
			all = append(all, &command.KVValueHolder{Value: uint32(i), Pending: true, ReservedIn: uint64(g)})
		}
	}
	return all
}

// Probe tells another group's leader who has some values of unique indexes here, or is about to.
func (s *Service) Probe(ctx context.Context, r *dcpb.KVProbeRequest) (*dcpb.KVProbeReply, error) {
	const op = "kv.probe"
	rep, who, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if who.UID != 0 || who.Job != "" {
		return nil, dc.Errorf(dc.Denied, op, "", "only daemons may ask for the values of a unique index")
	}
	t, err := s.termOf(rep.Group())
	if err != nil {
		return nil, err
	}
	// Reservations are read first, because one ends only when its value is in the state.
	reply, now := &dcpb.KVProbeReply{Holders: t.reserved.holders(rep.Group(), r.Values)}, rep.Clock()
	err = t.viewCurrent(ctx, rep.View, r.Table, nil, withTable(op, r.Table, func(_ kv.Rows, open *kv.Table) error {
		_, err := partOf(open, op, r.Spans)
		if err == nil {
			reply.Holders = append(reply.Holders, open.UniqueHolders(r.Values, now)...)
		}
		return err
	}))
	select {
	case <-t.ended:
		return nil, dc.Errorf(dc.NotLeader, op, "", "group %s has changed its leader", rep.Group())
	default:
		return reply, err
	}
}

// A remote is the part of a table that other groups serve.
type remote struct {
	home  dc.GroupID
	spans []*dcpb.KVSpan
}

// neededChecks returns what a command needs verdicts about, and for each table whom to ask.
func (t *term) neededChecks(
	tables []uint64, body []byte,
) (checks []kv.UniqueCheck, remotes map[uint64]remote, err error) {
	if len(tables) == 0 {
		return nil, nil, nil
	}
	now := t.r.Clock()
	err = t.r.Local(func(rd storage.Reader) error {
		checks, remotes = kv.UniqueChecks(rd, now, body), map[uint64]remote{}
		for _, id := range tables {
			if open, err := kv.Open(rd, "", id); err == nil && len(checks) > 0 {
				remotes[id] = remoteOf(t.r.Group(), open)
			}
		}
		return nil
	})
	return checks, remotes, err
}

func remoteOf(self dc.GroupID, t *kv.Table) remote {
	r := remote{home: cmp.Or(dc.GroupID(t.Record.Home), self)}
	for g := range t.Ranges(kv.Span{}) {
		if !g.Readable() {
			r.spans = append(r.spans, &dcpb.KVSpan{Start: slices.Clone(g.Start), End: slices.Clone(g.End)})
		}
	}
	return r
}

// verdicts judges checks whose values are reserved. The error says why some have no verdict. Of two leaders that have
// reserved the same value, that of the higher group gives way.
func (t *term) verdicts(
	ctx context.Context, checks []kv.UniqueCheck, remotes map[uint64]remote,
) (all []*command.KVVerdict, _ error) {
	backoff := retry.Backoff{First: 2 * time.Millisecond, Max: dc.OpTimeout, Jitter: rand.N[time.Duration]}
	for round := 1; ; round++ {
		holders, err := t.probe(ctx, checks, remotes)
		if err != nil {
			return all, err
		}
		var open, yielding []kv.UniqueCheck
		for _, c := range checks {
			if v := c.Verdict(holders); v != nil {
				all = append(all, v)
			} else if open = append(open, c); !t.hasPriority(c, holders) {
				yielding = append(yielding, c)
			}
		}
		if checks = open; len(open) == 0 {
			return all, nil
		}
		if round == probeRounds {
			return all, kv.ErrValuePending
		}
		t.reserved.add(yielding, -1)
		backoff.Wait(ctx)
		t.reserved.add(yielding, +1)
	}
}

// hasPriority tells whether all that a check waits for are reservations in higher groups.
func (t *term) hasPriority(c kv.UniqueCheck, holders map[string][]*command.KVValueHolder) bool {
	rest := map[string][]*command.KVValueHolder{}
	for _, value := range c.Values {
		for _, h := range holders[string(value)] {
			if h.ReservedIn <= uint64(t.r.Group()) {
				rest[string(value)] = append(rest[string(value)], h)
			}
		}
	}
	return c.Verdict(rest) != nil
}

// probe returns the holders in other groups, by value.
func (t *term) probe(
	ctx context.Context, checks []kv.UniqueCheck, remotes map[uint64]remote,
) (map[string][]*command.KVValueHolder, error) {
	peers, err := t.prober()
	if err != nil {
		return nil, err
	}
	byTable, holders := map[uint64][][]byte{}, map[string][]*command.KVValueHolder{}
	for _, c := range checks {
		byTable[c.Table] = append(byTable[c.Table], c.Values...)
	}
	for _, table := range slices.Sorted(maps.Keys(byTable)) {
		for values := range slices.Chunk(byTable[table], probeValues) {
			r := &dcpb.KVProbeRequest{Table: table, Spans: remotes[table].spans, Values: values}
			found, err := peers.Probe(ctx, remotes[table].home, r)
			if err != nil {
				return nil, err
			}
			for _, h := range found {
				holders[string(values[h.Value])] = append(holders[string(values[h.Value])], h)
			}
		}
	}
	return holders, nil
}

func (s *Service) prober() (Prober, error) {
	if peers, ok := s.cfg.Peers.(Prober); ok {
		return peers, nil
	}
	return nil, dc.Errorf(dc.Unsupported, "kv.index", "", "unique indexes need Config.Peers to be a Prober")
}
