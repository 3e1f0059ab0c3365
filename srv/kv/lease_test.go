package kv_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv"
	"missingos/srv/kv/kvtest"
)

// leased is a table with the rows "hot" and "other", and a second node that may lease them. Time is virtual.
type leased struct {
	spread
	holder *kvtest.Holder
}

// noWait is more than a change takes that waits for no lease to expire.
const noWait = kv.LeaseTTL / 4

func withHolder(t *testing.T, groups int, test func(s leased)) {
	inWorld(t, groups, func(s spread) {
		h := s.w.Holder(2, nil)
		defer h.Close()
		s.ctx = dc.WithPrincipal(s.ctx, dc.Principal{})
		s.must(s.put("hot", "old"), s.put("other", "old"))
		time.Sleep(2 * kv.LeaseTTL)
		test(leased{s, h})
	})
}

// read returns a value as the holder sees it, and whether that came from memory.
func (s leased) read(key string) (value string, hit bool) {
	before := s.holder.Hits()
	_, data, _ := s.holder.Get(s.ctx, s.table, key)
	return string(data), s.holder.Hits() > before
}

// warm reads a row often, and tells whether it has been leased.
func (s leased) warm(key string) bool {
	for range 40 {
		if _, hit := s.read(key); hit {
			return true
		}
	}
	return false
}

func (s leased) hold(key string) {
	s.Helper()
	if !s.warm(key) {
		s.Fatalf("%s is not leased", key)
	}
}

// change writes a row, checks that the holder sees that, and returns how long the write took.
func (s leased) change(key string) time.Duration {
	s.Helper()
	began := time.Now()
	s.must(s.put(key, began.String()))
	took := time.Since(began)
	if got, _ := s.read(key); got != began.String() {
		s.Errorf("after a write of %s the holder reads %q", key, got)
	}
	return took
}

func (s leased) newLeader() {
	s.w.Groups[0].Resign()
	s.w.Groups[0].Lead()
	synctest.Wait()
}

var leasedKeys = []string{"a", "a/x", "a/y", "a/x/p", "b", "z", "z/x", "z/x/p"}

// anyChange makes a random change, which may be refused.
func (s leased) anyChange(r *rand.Rand) (name string, err error) {
	key, to := leasedKeys[r.IntN(len(leasedKeys))], leasedKeys[r.IntN(len(leasedKeys))]
	value := fmt.Append(nil, r.Int())
	switch r.IntN(12) {
	case 0:
		return "put", s.put(key, string(value))
	case 1:
		var all sync.WaitGroup
		for _, key := range []string{"other", "other", key, to} {
			all.Go(func() { _ = s.put(key, string(value)) })
		}
		all.Wait()
		return "batch", nil
	case 2:
		return "txns", s.Txns(s.ctx, s.table, []client.KVTxn{
			{Then: []client.KVAction{{Key: key, Append: value}, {Key: key, Get: true}}},
			{Then: []client.KVAction{{Key: to, Put: value}}},
		})[0].Err
	case 3:
		_, err = s.Txn(s.ctx, s.table, client.KVTxn{
			If: []client.KVCondition{{Key: key, Absent: true}}, Else: []client.KVAction{{Key: key, Delete: true}},
		})
		return "delete", err
	case 4:
		_, err = s.Load(s.ctx, s.table, []client.KVPair{{Key: key, Value: value}})
		return "load", err
	case 5, 6:
		return "rename", s.Rename(s.ctx, s.table, key, to, false)
	case 7:
		return "remove", s.Remove(s.ctx, s.table, key, r.IntN(2) == 0)
	case 8:
		_, err = s.Mkdir(s.ctx, s.table, key, 0o750)
		return "mkdir", err
	case 9:
		return "chmod", s.SetAttr(s.ctx, s.table, key, new(r.Uint32N(0o777)), nil, nil, nil)
	case 10:
		err = s.SetTTL(s.ctx, s.table, key, 4*time.Second)
		s.warmAll()
		time.Sleep(4 * time.Second)
		return "expiry", err
	}
	err = s.Move(s.ctx, s.table, key[:1], home+dc.GroupID(r.IntN(2)))
	_ = s.put(key, string(value))
	return "move", err
}

func (s leased) warmAll() {
	time.Sleep(kv.LeaseTTL + noWait)
	for _, key := range leasedKeys {
		if _, err := s.Stat(s.ctx, s.table, key); err == nil {
			s.hold(key)
		}
	}
}

func (s leased) compareAll(after string) {
	for _, key := range leasedKeys {
		got, want := fmt.Sprint(s.holder.Get(s.ctx, s.table, key)), fmt.Sprint(s.Get(s.ctx, s.table, key))
		if got != want {
			s.Fatalf("after %s, the holder has %s as %s; want %s", after, key, got, want)
		}
	}
}

func TestAHolderSeesEveryKindOfChangeAtOnce(t *testing.T) {
	done := map[string]int{}
	for seed := range uint64(25) {
		withHolder(t, 2, func(s leased) {
			r := rand.New(rand.NewPCG(seed, 0))
			s.must(s.Split(s.ctx, s.table, "m"), s.put("a/x/p", "1"), s.put("z/x", "1"), s.put("b", "1"))
			for range 20 {
				s.warmAll()
				name, err := s.anyChange(r)
				if s.compareAll(name); err == nil {
					done[name]++
				}
			}
			s.warmAll()
			s.must(s.DropTable(s.ctx, s.table, false))
			for _, key := range leasedKeys {
				if _, hit := s.read(key); hit {
					s.Fatalf("%s is read after the drop", key)
				}
			}
		})
	}
	if len(done) != 11 {
		t.Errorf("some kind of change never succeeded: %v", done)
	}
}

func TestASilentHolderDelaysOnlyChangesOfItsRows(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.hold("hot")
		s.holder.Cut.Store(true)
		if took := s.change("other"); took > noWait {
			s.Errorf("a row without a lease waited %v", took)
		}
		var writers sync.WaitGroup
		for range 2 { // the second finds the revocation begun
			writer := s
			writer.KV = s.w.Client()
			writers.Go(func() {
				s.must(writer.put("hot", "new"))
				if got, _ := s.read("hot"); got != "new" {
					s.Errorf("the holder reads %q", got)
				}
			})
		}
		time.Sleep(noWait)
		s.must(s.Scan(s.ctx, s.table, client.KVScan{Prefix: "hot"}, func(p client.KVPair) error {
			if got, hit := s.read("hot"); !hit || got != string(p.Value) {
				s.Errorf("a scan shows %q, and then the holder %q (from memory: %v)", p.Value, got, hit)
			}
			return nil
		}))
		writers.Wait()
	})
}

func TestANewLeaderWaitsOnlyForSilentHolders(t *testing.T) {
	for name, c := range map[string]struct {
		before func(leased)
		waits  bool
	}{
		"answers": {func(leased) {}, false},
		"stopped": {func(s leased) { s.holder.Close() }, false},
		"idle":    {func(s leased) { time.Sleep(15 * time.Second); s.holder.Cut.Store(true) }, false},
		"gone":    {func(s leased) { s.holder.Cut.Store(true); time.Sleep(5 * time.Second) }, false},
		"silent":  {func(s leased) { s.holder.Cut.Store(true) }, true},
		"twice":   {func(s leased) { s.holder.Cut.Store(true); s.newLeader(); time.Sleep(noWait) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			withHolder(t, 1, func(s leased) {
				s.hold("hot")
				c.before(s)
				s.newLeader()
				if took := s.change("hot"); took > noWait != c.waits || took > kv.LeaseTTL+noWait {
					s.Errorf("the first write took %v", took)
				}
			})
		})
	}
}

func TestNoLeaseOvertakesAnAbandonedWrite(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.hold("other")
		s.w.Abandon.Store(true)
		if s.put("hot", "late") == nil {
			s.Fatal("the write was not abandoned")
		}
		s.warm("hot")
		s.change("other")
		if got, _ := s.read("hot"); got != "late" {
			s.Errorf("the holder reads %q", got)
		}
	})
}

func TestAHolderWaitsForAReplacement(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.hold("hot")
		r := client.NewReplacement()
		for range 10 { // longer than a revoked row stays without leases
			s.must(s.HoldReaders(s.ctx, s.table, "hot", r, false))
			impatient := s
			impatient.ctx = client.WithWait(s.ctx, false)
			if impatient.warm("hot") {
				s.Fatal("a row that is being replaced is read from memory")
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestLeasesAreOnlyForRowsThatAreReadAgainUnchanged(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.must(s.put("large", strings.Repeat("x", 65*dc.KiB)))
		for range 10 {
			s.change("hot")
			s.warm("hot")
			time.Sleep(noWait)
		}
		s.warm("large")
		s.warm("absent")
		for range 4 { // one read through the mount
			s.read("other")
		}
		if n := s.holder.Sent.Load(); n != 0 {
			s.Fatalf("%d messages about leases", n)
		}
		s.hold("other")
		time.Sleep(15 * time.Second)
		sent := s.holder.Sent.Load()
		time.Sleep(time.Minute)
		if n := s.holder.Sent.Load() - sent; n != 0 || len(s.w.Records("a")) != 0 {
			s.Errorf("an idle node sent %d messages; stored holders: %q", n, s.w.Records("a"))
		}
		s.hold("other")
	})
}

func TestALeasedAnswerIsOnlyForItsCaller(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.hold("hot")
		other := s
		other.ctx = dc.WithPrincipal(context.Background(), dc.Principal{UID: 7})
		if _, hit := other.read("hot"); hit {
			s.Error("another user is answered from memory")
		}
		s.holder.Deny.Store(true)
		s.holder.Generation.Add(1)
		if s.warm("hot") {
			s.Error("a caller whom the policy refuses is answered from memory")
		}
	})
}

func TestNothingIsLeasedBeforeTheUpgradeIsFinalized(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.holder = s.w.Holder(3, func() error { return dc.Unsupported })
		defer s.holder.Close()
		if s.warm("hot") || s.holder.Sent.Load() != 0 {
			s.Error("leases are asked for")
		}
	})
}

func TestAHolderEvictsTheRowsThatItUsedLeastRecently(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		const rows = 300 // of 64 KiB: more than 16 MiB
		for i := range rows {
			s.must(s.put(fmt.Sprint(i), strings.Repeat("x", 64*dc.KiB)))
		}
		time.Sleep(kv.LeaseTTL)
		for i := range rows {
			s.hold(fmt.Sprint(i))
		}
		_, first := s.read("0")
		if _, later := s.read("100"); first || !later {
			s.Errorf("kept: the first row %v, a later one %v", first, later)
		}
	})
}
