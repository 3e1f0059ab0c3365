package kv_test

import (
	"errors"
	"strconv"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func TestARepeatedBatchRunsOnceAndAReadOnlyOneBypassesTheLog(t *testing.T) {
	s := newStore(t)
	add := &command.KVTxn{Then: []*command.KVAction{{Key: []byte("n"), Act: &command.KVAction_Add{Add: 1}}}}
	get := &command.KVTxn{Then: []*command.KVAction{{Key: []byte("n"), Act: &command.KVAction_Get{Get: true}}}}
	r := &dcpb.KVTxnsRequest{Header: s.header(), Table: 3, Txns: []*command.KVTxn{add, get, add}}
	first, err := s.Txns(t.Context(), r)
	if err != nil || string(first.Txns[1].Reads[0].Value) != "1" {
		t.Fatalf("got %v, %v", first, err)
	}
	if again, err := s.Txns(t.Context(), r); err != nil || !proto.Equal(again, first) {
		t.Errorf("the retry gives %v, %v, want %v", again, err, first)
	}
	r.ReadOnly = true
	if _, err := s.Txns(t.Context(), r); !errors.Is(err, dc.Invalid) {
		t.Errorf("changes in a read-only batch give %v", err)
	}
	r.Txns = []*command.KVTxn{get} // under this request id, the log would answer with the first results
	if got, err := s.Txns(t.Context(), r); len(got.GetTxns()) != 1 || string(got.Txns[0].Reads[0].Value) != "2" {
		t.Errorf("a read-only batch gives %v, %v", got, err)
	}
}

func TestBatchesRunInOrderAndOnceWhileMessagesAreLostAndARangeMoves(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.put("a", "0"), s.put("z", "0"), s.Split(s.ctx, s.table, "m"))
		s.w.Trouble.Store(100)
		var mover sync.WaitGroup
		defer mover.Wait()
		moved := make(chan struct{})
		mover.Go(func() {
			defer close(moved)
			for other, n := s.w.Client(), 1; n <= 6; {
				if other.Move(s.ctx, s.table, "m", home+dc.GroupID(n%2)) == nil {
					n++
				}
			}
		})
		sums := map[string]int{}
		for {
			var txns []client.KVTxn
			for _, key := range "aazzaz" {
				txns = append(txns, client.KVTxn{Then: []client.KVAction{{Key: string(key), Add: new(int64(1))}}})
			}
			for len(txns) > 0 {
				for _, o := range s.Txns(s.ctx, s.table, txns) {
					s.must(o.Err)
					key, got := txns[0].Then[0].Key, o.Result.Values[0]
					if sums[key]++; got.Key != key || string(got.Value) != strconv.Itoa(sums[key]) {
						s.Fatalf("addition %d to %s gives %s=%s", sums[key], key, got.Key, got.Value)
					}
					txns = txns[1:]
				}
			}
			select {
			case <-moved:
				return
			default:
			}
		}
	})
}

func TestTransactionsRunSinglyAndWithoutGetsBeforeTheUpgradeIsFinalized(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		node := s.w.Holder(2, func() error { return dc.Unsupported })
		defer node.Close()
		put := client.KVTxn{Then: []client.KVAction{{Key: "a", Put: []byte("x")}}}
		get := client.KVTxn{Else: []client.KVAction{{Key: "a", Get: true}}}
		if got := node.Txns(s.ctx, s.table, []client.KVTxn{put, put}); len(got) != 1 || got[0].Err != nil {
			s.Errorf("two puts give %v", got)
		}
		got := node.Txns(s.ctx, s.table, []client.KVTxn{get, put})
		if len(got) != 1 || !errors.Is(got[0].Err, dc.Unsupported) {
			s.Errorf("a get gives %v", got)
		}
	})
}
