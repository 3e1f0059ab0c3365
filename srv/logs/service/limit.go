package service

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/rate"
	"missingos/srv/dc/retry"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
)

const (
	// burstTime is for how long an unused rate is saved up.
	burstTime = 16 * time.Second
	// lineCost is what each line counts beside its message.
	lineCost = 16
	// maxSenders bounds the senders that are tracked. UDP lets anybody claim any address, so the rest share one entry.
	maxSenders = 4096

	reportPause = time.Second
)

// A limiter has a token bucket for each sender.
type limiter struct {
	mu      sync.Mutex
	buckets map[string]rate.Bucket
	pruned  time.Time
}

// senderOf names whose rate an origin uses.
func senderOf(o store.Origin) string {
	if o.Job != "" {
		return "job:" + o.Job
	}
	return o.Source
}

// take returns 0 and charges the sender, or returns how long it has to wait. A batch may overdraw the bucket.
func (l *limiter) take(o store.Origin, bytes, perSecond int64, now time.Time) time.Duration {
	if perSecond <= 0 {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.buckets == nil {
		l.buckets = map[string]rate.Bucket{}
	}
	if now.Sub(l.pruned) > time.Second {
		maps.DeleteFunc(l.buckets, func(_ string, b rate.Bucket) bool { return b.Debt(now) == 0 })
		l.pruned = now
	}
	sender := senderOf(o)
	if _, known := l.buckets[sender]; !known && len(l.buckets) >= maxSenders && isSyslog(o) {
		sender = ""
	}
	bucket := l.buckets[sender]
	if debt := bucket.Debt(now); debt > burstTime {
		return debt - burstTime
	}
	bucket.Charge(now, bytes, perSecond, 0)
	l.buckets[sender] = bucket
	return 0
}

// forget fills all buckets, since debts are counted in the time of the old rate.
func (l *limiter) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.buckets)
}

func isSyslog(o store.Origin) bool { return strings.HasPrefix(o.Source, "syslog:") }

func (s *Service) charge(b *store.Batch) (wait time.Duration) {
	return s.limiter.take(b.Origin, int64(b.Bytes()+lineCost*b.Lines()), s.Setting(Rate), time.Now())
}

// offer stores a batch, or counts its lines as dropped. Its marks are stored in either case, if the disk takes them.
func (s *Service) offer(b *store.Batch) {
	if b.Lines() > 0 && s.charge(b) > 0 {
		s.lost(b.Origin, uint64(b.Lines()), s.tooFast())
		marks := b.Marks
		b.Reset()
		b.Marks = marks
	}
	if b.Lines() == 0 && b.Marks == nil {
		return
	}
	if err := s.write(b); err != nil {
		s.lost(b.Origin, uint64(b.Lines()), whyUnstored)
	}
}

// submit waits until the sender's rate allows a batch, and stores it.
func (s *Service) submit(ctx context.Context, b *store.Batch) error {
	for wait := s.charge(b); wait > 0; wait = s.charge(b) {
		if !retry.Sleep(ctx, min(wait, reportPause)) { // the rate may be raised meanwhile
			if dc.KindOf(ctx.Err()) == dc.Interrupted {
				return ctx.Err()
			}
			return dc.Errorf(dc.Again, "", "", "nothing was written: %s", s.tooFast())
		}
	}
	return s.write(b)
}

const whyUnstored = "the node's disk did not take them"

func (s *Service) tooFast() string {
	return fmt.Sprintf("the limit is %d bytes a second (rate in /dc/log/.dc/ctl)", s.Setting(Rate))
}

// sink is the service as the syslog server sees it.
type sink struct{ s *Service }

func (k sink) Offer(b *store.Batch)                          { k.s.offer(b) }
func (k sink) Lost(o store.Origin, lines uint64, why string) { k.s.lost(o, lines, why) }

func (k sink) Submit(ctx context.Context, b *store.Batch) {
	if err := k.s.submit(ctx, b); err != nil && ctx.Err() != nil {
		k.s.lost(b.Origin, uint64(b.Lines()), "the daemon stopped")
	} else if err != nil {
		k.s.lost(b.Origin, uint64(b.Lines()), whyUnstored)
	}
}

// losses are the dropped lines that the log does not tell of yet.
type losses struct {
	woken chan struct{}

	mu    sync.Mutex
	lines map[loss]uint64
}

type loss struct {
	origin store.Origin
	why    string
}

func (s *Service) lost(o store.Origin, lines uint64, why string) {
	if lines == 0 {
		return
	}
	s.dropped.Add(lines)
	if o.Job != "" {
		o.Source = senderOf(o) // one report for all its tasks
	}
	s.losses.add(loss{o, why}, lines)
}

func (l *losses) add(key loss, lines uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines == nil {
		l.lines = map[loss]uint64{}
	}
	if l.lines[key] == 0 && len(l.lines) >= maxSenders && isSyslog(key.origin) {
		key.origin.Source = "syslog:others"
	}
	l.lines[key] += lines
	chans.Wake(l.woken)
}

// reportLosses writes at most one report a second for each sender and reason.
func (s *Service) reportLosses() {
	for {
		select {
		case <-s.losses.woken:
		case <-s.held.Done():
			return
		}
		retry.Sleep(s.held, reportPause)
		s.flushLosses()
	}
}

func (s *Service) flushLosses() {
	s.losses.mu.Lock()
	all := s.losses.lines
	s.losses.lines = nil
	s.losses.mu.Unlock()
	for key, lines := range all {
		b := store.Batch{Origin: key.origin}
		b.Add(logs.Warn, fmt.Appendf(nil, "%d lines dropped: %s", lines, key.why))
		if s.write(&b) != nil {
			s.losses.add(key, lines)
		}
	}
}
