package client

import (
	"bytes"
	"context"
	"sort"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

const (
	verdictBytes = dc.GiB // of a file that one verdict for blocks covers
	// A node forgets all verdicts when it has taken in more of them, or of their extents.
	maxVerdicts       = 1 << 12
	maxVerdictExtents = 1 << 17
	// workerVerdictTTL is how often the members see that a worker's reader still has its login or job.
	workerVerdictTTL = 2 * time.Second

	// A verdict was worth its cost if it has answered usefulReads, and one more for each extentsPerRead, and was not
	// revoked within usefulFor. After each other one, four times as many reads are checked singly.
	usefulReads    = 4
	extentsPerRead = 32
	usefulFor      = time.Second
	maxSingleReads = 4096
)

// A verdict is a leader's permission to read a file (docs/design/datasets.md#permissions). It never changes.
type verdict struct {
	basis        holder.Basis
	asked, until time.Duration // of DataConfig.Clock
	path         string        // the file's only one; empty if it has several, or the reader may not learn it
	extents      []file.Extent
}

type verdictKey struct {
	reader string // its identity
	ino    file.Ino
	blocks bool  // the verdict has extents
	from   int64 // of those
}

// A verdictState decides when a verdict is asked for.
type verdictState struct {
	verdict *verdict
	asking  chan struct{} // is closed when the answer has come
	reads   int           // since the last verdict came or ended
	singly  int           // so many reads go before the next verdict
}

type verdicts struct {
	mu      sync.Mutex // also for the states
	states  map[verdictKey]*verdictState
	extents int
}

// PermitRead is [Data.Permit] for a read through a descriptor, whatever a.Want says. It answers repeated questions
// from memory while nothing has changed that could refuse them. rules are this node's present ones.
func (d *Data) PermitRead(ctx context.Context, a file.Access, rules *policy.Rules) error {
	a.Want = file.AsOpen | file.MayRead
	who, _ := dc.PrincipalOf(ctx)
	if a.Snapshot == 0 && a.Off >= 0 && d.cacheOf(a.Ino).Valid() {
		key := verdictKey{who.Identity(), a.Ino, len(a.Block) > 0, a.Off - a.Off%verdictBytes}
		v, err := d.verdictFor(ctx, key, a)
		if err != nil || v != nil && v.covers(a) && v.obeys(rules, who) {
			return err
		}
	}
	_, err := d.Permit(ctx, a)
	return err
}

// verdictFor returns a verdict that is valid during this call, or nil.
func (d *Data) verdictFor(ctx context.Context, key verdictKey, a file.Access) (*verdict, error) {
	vs := &d.verdicts
	vs.mu.Lock()
	s := vs.stateLocked(key)
	if asking := s.asking; asking != nil {
		vs.mu.Unlock()
		select {
		case <-asking:
		case <-ctx.Done():
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "permit", a.Ino.String(), "%w", ctx.Err())
		}
		vs.mu.Lock()
	}
	v, due := s.read(d.cfg.Clock())
	if !due {
		vs.mu.Unlock()
		return v, nil
	}
	s.asking = make(chan struct{})
	vs.mu.Unlock()

	v, err := d.askVerdict(ctx, key, a)
	vs.mu.Lock()
	defer vs.mu.Unlock()
	close(s.asking)
	s.verdict, s.asking, s.reads = v, nil, 0
	if v != nil {
		vs.extents += len(v.extents)
	}
	return v, err
}

func (vs *verdicts) stateLocked(key verdictKey) *verdictState {
	if vs.states == nil || len(vs.states) > maxVerdicts || vs.extents > maxVerdictExtents {
		vs.states, vs.extents = map[verdictKey]*verdictState{}, 0
	}
	if vs.states[key] == nil {
		vs.states[key] = &verdictState{singly: 1} // a small file has no second read
	}
	return vs.states[key]
}

// read counts a read. It returns the verdict if that still holds, and tells whether a new one is due.
func (s *verdictState) read(now time.Duration) (_ *verdict, due bool) {
	if v := s.verdict; v != nil && (now >= v.until || !v.basis.Holds()) {
		if s.reads >= usefulReads+len(v.extents)/extentsPerRead && now >= min(v.until, v.asked+usefulFor) {
			s.singly = 0
		} else {
			s.singly = min(4*max(s.singly, 1), maxSingleReads)
		}
		s.verdict, s.reads = nil, 0
	}
	s.reads++
	return s.verdict, s.verdict == nil && s.asking == nil && s.reads > s.singly
}

// askVerdict checks a, and asks for leases. A leader before 0.14 grants none.
func (d *Data) askVerdict(ctx context.Context, key verdictKey, a file.Access) (*verdict, error) {
	v := &verdict{asked: d.cfg.Clock()}
	var out *dcpb.DataPermitReply
	cache, t, err := d.ask(ctx, a.Ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		q := permitRequest(h, a)
		if key.blocks {
			q.ExtentsFrom, q.ExtentsTo = key.from, key.from+verdictBytes
		}
		out, err = s.Permit(ctx, q)
		return err
	})
	if err != nil {
		return nil, err
	}
	lasts := time.Duration(out.LastsMs) * time.Millisecond
	if d.cfg.Worker {
		lasts = min(lasts, workerVerdictTTL)
	}
	v.until, v.basis = v.asked+lasts, cache.Rely(t, out.Grant, dc.ConvertIDs[file.Ino](out.DependsOn))
	if out.OnlyPath {
		v.path = string(out.Path)
	}
	for _, e := range out.Extents {
		if id, err := file.ParseBlockID(e.Block); err == nil {
			v.extents = append(v.extents, file.Extent{Off: e.Off, Len: e.Len, Block: id, BlockOff: e.BlockOff})
		}
	}
	return v, nil
}

// covers tells whether the file has all the bytes that a names. Whatever is unusual is left to the leader.
func (v *verdict) covers(a file.Access) bool {
	if len(a.Block) == 0 {
		return true
	}
	i := sort.Search(len(v.extents), func(i int) bool { return v.extents[i].End() > a.Off })
	if i == len(v.extents) {
		return false
	}
	e := v.extents[i]
	return e.Off <= a.Off && bytes.Equal(e.Block.Bytes(), a.Block) &&
		a.BlockLen > 0 && e.BlockOff <= a.BlockOff && int64(a.BlockLen) <= e.BlockOff+e.Len-a.BlockOff
}

// obeys applies the policy, whose changes revoke no lease.
func (v *verdict) obeys(rules *policy.Rules, who dc.Principal) bool {
	return rules.Free(who, dc.KindData) || v.path != "" && rules.Decide(who, dc.VerbRead, v.path, false).Allow
}
