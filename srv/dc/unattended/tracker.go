package unattended

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
)

const (
	// Work is failing once all attempts have failed for failingAfter. Errors that an outage or an election also causes
	// must last for outageAfter.
	failingAfter = 30 * time.Second
	outageAfter  = 5 * time.Minute
	// Work that is no longer attempted is not failing. That is assumed after forgetAfter, or after three of its
	// pauses if those are longer. A pause counts up to maxPause, so that work without a timer is forgotten too.
	forgetAfter = time.Hour
	maxPause    = 24 * time.Hour
	// maxOfAKind bounds the records. Further work of that kind is recorded at an attempt after another has ended.
	maxOfAKind = 256
)

// A Subject is what work is done for. The zero value is the node.
type Subject struct {
	Group dc.GroupID
	// Name is the subject of the alert if there is no group. Everybody may see it, so it must not be a user's path.
	Name string
	// ID tells apart the tables, topics or tasks of one subject, so that one's success does not hide another's failure.
	ID uint64
}

// Owned is an error that a user may read, if the policy lets them read Path. Others are only for administrators.
type Owned struct {
	Err  error
	UID  uint32
	Path string // below /dc
}

func (o *Owned) Error() string { return o.Err.Error() }

// Unwrap returns Err.
func (o *Owned) Unwrap() error { return o.Err }

// A Failure is work that keeps failing.
type Failure struct {
	Kind    Kind
	Subject Subject
	What    string
	Since   time.Time
	Err     error // of the last attempt
	// Lasting is false while the failure may still be a short one.
	Lasting bool
}

// A Tracker has the failures of one node.
type Tracker struct {
	mu     sync.Mutex
	byKind map[Kind]map[work]*record
	// inUse is false while there is no record, so that a success on a healthy node takes no lock.
	inUse atomic.Bool
}

type work struct {
	Subject
	what string
}

type record struct {
	Failure
	over      <-chan struct{} // closed when the work is no longer this node's
	last      time.Time
	pause     time.Duration // the longest between two attempts
	firstHard time.Time     // the first error that no outage explains
}

// Report is [Kind.ReportOn] for the node's own work.
func (k Kind) Report(ctx context.Context, log *slog.Logger, what string, err error) {
	k.ReportOn(ctx, log, Subject{}, what, err)
}

// ReportOn records the outcome of an attempt. It does not block, and logs nothing. what completes "cannot ...", and
// everybody may see it. Report nil also when the subject has been removed.
//
// ctx must be that of the loop and not of the attempt: a failure is forgotten when it ends, as with a leader's term.
func (k Kind) ReportOn(ctx context.Context, log *slog.Logger, s Subject, what string, err error) {
	if t := Of(log); t != nil && (err != nil || t.inUse.Load()) && ctx.Err() == nil {
		t.record(k, work{s, what}, ctx.Done(), err)
	}
}

func (t *Tracker) record(k Kind, w work, over <-chan struct{}, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	records := t.byKind[k]
	if err == nil {
		delete(records, w)
		return
	}
	if records == nil {
		records = map[work]*record{}
		t.byKind[k] = records
	}
	t.inUse.Store(true)
	now, r := time.Now(), records[w]
	if r == nil || r.ended(now) {
		if r == nil && len(records) >= maxOfAKind && !evict(records, now) {
			return
		}
		r = &record{Failure: Failure{Kind: k, Subject: w.Subject, What: w.what, Since: now}, last: now}
		records[w] = r
	}
	r.Err, r.over, r.pause, r.last = err, over, max(r.pause, now.Sub(r.last)), now
	hard := !k.isOutage(err)
	if hard && r.firstHard.IsZero() {
		r.firstHard = now
	}
	r.Lasting = r.Lasting || k == SnapshotLimit || now.Sub(r.Since) >= outageAfter ||
		hard && now.Sub(r.firstHard) >= failingAfter
}

// ended keeps a first failure for however long, because the next attempt of a schedule may be days away.
func (r *record) ended(now time.Time) bool {
	select {
	case <-r.over:
		return true
	default:
		return r.Lasting && now.Sub(r.last) > max(forgetAfter, 3*min(r.pause, maxPause))
	}
}

// evict removes a record that has ended or is old, and tells whether there was one.
func evict(records map[work]*record, now time.Time) bool {
	for w, r := range records {
		if r.ended(now) || !r.Lasting && now.Sub(r.last) > forgetAfter {
			delete(records, w)
			return true
		}
	}
	return false
}

func (k Kind) isOutage(err error) bool {
	if errors.Is(err, dc.NoSpace) { // a full disk has an alert of its own, but a limit on snapshots has none
		return k != Snapshots
	}
	kinds := []dc.Kind{
		dc.Unavailable, dc.NotLeader, dc.WrongEpoch, dc.Busy, dc.Again, dc.Stale, dc.Conflict,
		dc.Unsupported, // during an upgrade
	}
	return errors.Is(err, context.Canceled) || slices.Contains(kinds, dc.KindOf(err))
}

// Failures returns the work whose last attempt has failed, the oldest failure first. t may be nil.
func (t *Tracker) Failures() (all []Failure) {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now, inUse := time.Now(), false
	for _, records := range t.byKind {
		maps.DeleteFunc(records, func(_ work, r *record) bool { return r.ended(now) })
		inUse = inUse || len(records) > 0
		for _, r := range records {
			// A single failure long ago must not keep the notification of an alert open.
			if r.Lasting || now.Sub(r.last) <= forgetAfter {
				all = append(all, r.Failure)
			}
		}
	}
	t.inUse.Store(inUse)
	slices.SortFunc(all, func(a, b Failure) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.What, b.What), cmp.Compare(a.Subject.ID, b.Subject.ID))
	})
	return all
}
