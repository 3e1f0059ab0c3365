package logstore_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/logstore"
	"missingos/consensus/logstore/simdisk"
	"missingos/srv/dc"
)

const (
	firstSegment = "00000000000000000001.log"
	lastWords    = "the last write"
)

func TestDamageToTheLastWriteIsRefused(t *testing.T) {
	writes := map[string]func(logstore.Store) error{
		"entry": func(g logstore.Store) error { return g.StoreLog(&raft.Log{Index: 1, Data: []byte(lastWords)}) },
		"vote": func(g logstore.Store) error {
			return errors.Join(g.SetUint64([]byte("LastVoteTerm"), 1), g.Set([]byte("LastVoteCand"), []byte(lastWords)))
		},
	}
	for name, write := range writes {
		for _, then := range []string{"closed", "idle"} {
			t.Run(name+" "+then, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := simdisk.New()
					s := openShared(t, disk)
					defer s.Close()
					if err := write(s.Open(1)); err != nil {
						t.Fatal(err)
					}
					if then == "idle" {
						time.Sleep(2 * time.Second)
					} else if err := s.Close(); err != nil {
						t.Fatal(err)
					}
					wantDamageRefused(t, disk)
				})
			})
		}
	}
}

// wantDamageRefused cuts the power, and damages a byte of the last write or its whole sector.
func wantDamageRefused(t *testing.T, disk *simdisk.Disk) {
	t.Helper()
	at := bytes.LastIndex(disk.Bytes(firstSegment), []byte(lastWords))
	for _, damage := range [][2]int{{at, at + 1}, {0, 4096}} {
		hurt := disk.PowerCut(rand.New(rand.NewPCG(1, 9)))
		for off := damage[0]; off < damage[1]; off++ {
			hurt.Flip(firstSegment, off)
		}
		s, err := logstore.OpenShared(config(hurt, func(error) {}))
		if err == nil {
			_ = s.Close()
		}
		if err == nil || dc.KindOf(err) != dc.Corrupt || !strings.Contains(err.Error(), "join again") {
			t.Errorf("open with bytes %v damaged: %v", damage, err)
		}
	}
}

func TestMarkersCostABusyLogNothingAndAnIdleOneTwoSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := simdisk.New()
		s := openShared(t, disk)
		var syncs atomic.Int32
		disk.Watch(func(op, _ string) error {
			if op == "sync" {
				syncs.Add(1)
			}
			return nil
		})
		const writes = 40
		for i := range uint64(writes) {
			time.Sleep(300 * time.Millisecond)
			if err := s.Open(1).StoreLog(&raft.Log{Index: i + 1}); err != nil {
				t.Fatal(err)
			}
		}
		if n := syncs.Swap(0); n != writes {
			t.Errorf("%d syncs for %d writes", n, writes)
		}
		time.Sleep(time.Hour)
		if err := s.Close(); err != nil || syncs.Load() != 2 {
			t.Errorf("%d syncs in an idle hour and at the close: %v", syncs.Load(), err)
		}
	})
}

func TestAPowerCutWhileMarkingIsNoDamage(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 10))
		disk := simdisk.New()
		s, w := openShared(t, disk), newWant()
		for i := range 1 + seed%8 { // the last ones come near the end of a segment
			l := &raft.Log{Index: i + 1, Data: noise(rng, rng.IntN(4000))}
			w.append([]*raft.Log{l})
			if err := s.Open(1).StoreLog(l); err != nil {
				t.Fatal(err)
			}
		}
		var cuts []*simdisk.Disk
		disk.Watch(func(string, string) error {
			cuts = append(cuts, disk.PowerCut(rng))
			return nil
		})
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		for _, after := range append(cuts, disk) {
			after.Watch(nil)
			s := openShared(t, after)
			if err := errors.Join(w.check(s.Open(1)), s.Close()); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
	}
}
