package kv_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/kv"
	"missingos/srv/replica"
	"missingos/storage/command"
)

// silentPeers never lets a rename into another group end.
type silentPeers struct{ kv.Peers }

func (silentPeers) Carry(context.Context, dc.GroupID, *command.KVCommand) (*command.KVResult, error) {
	return nil, dc.Unavailable
}

// withOpenTable runs a test on a service whose tables everybody may write.
func withOpenTable(t *testing.T, format013 dc.Gate, test func(*testing.T, *store)) {
	synctest.Test(t, func(t *testing.T) {
		describe := func(context.Context, string, uint64) (string, dc.Perm, dc.GroupID, error) {
			return "t", dc.Perm{Mode: 0o777}, group, nil
		}
		reach := func(context.Context, dc.Principal, uint64, string) (dc.Perm, *dc.Perm, error) {
			return dc.Perm{Mode: 0o777}, nil, nil
		}
		lead := &leading{}
		s := &store{Service: kv.New(kv.Config{
			Replicas: lead, Peers: silentPeers{}, Describe: describe, Reach: reach, Format013: format013,
		})}
		s.rep = replica.NewMemory(group, s.Kind())
		lead.Memory = s.rep
		defer s.rep.Close()
		synctest.Wait() // for the term to begin, since no client retries here
		test(t, s)
	})
}

func beforeAndAfterFinalizing(t *testing.T, test func(*testing.T, *store)) {
	t.Run("before", func(t *testing.T) { withOpenTable(t, func() error { return dc.Unsupported }, test) })
	t.Run("after", func(t *testing.T) { withOpenTable(t, nil, test) })
}

func (s *store) fromWorker() *dcpb.Header {
	h := s.header()
	h.Principal.Via = &dcpb.Delegation{Worker: true, Login: 1}
	return h
}

func (s *store) appendFromWorker() *dcpb.KVPutRequest {
	return &dcpb.KVPutRequest{
		Header: s.fromWorker(), Table: 3, Key: []byte("k"), Data: []byte("x"),
		How: uint32(command.KVHow_KV_HOW_APPEND), Replacement: 9,
	}
}

func (s *store) giveToRoot(t *testing.T, key string, mode uint32) {
	t.Helper()
	r := &dcpb.KVSetAttrRequest{Header: s.header(), Table: 3, Key: []byte(key), Uid: new(uint32(0)), Mode: &mode}
	r.Header.Principal.Uid = 0
	if _, err := s.SetAttr(t.Context(), r); err != nil {
		t.Fatal(err)
	}
}

func TestAWorkersRepeatedPutGetsItsAnswerAfterAChmod(t *testing.T) {
	withOpenTable(t, nil, func(t *testing.T, s *store) {
		put := s.appendFromWorker()
		first, err := s.Put(t.Context(), put)
		if err != nil {
			t.Fatal(err)
		}
		s.giveToRoot(t, "k", 0o644)
		if again, err := s.Put(t.Context(), put); err != nil || again.Revision != first.Revision {
			t.Errorf("the repeated put gives %v, %v; want %v", again, err, first)
		}
	})
}

func TestAWorkersChangesObeyModes(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, s *store) {
		ctx, row, errOf := t.Context(), []byte("d/f"), func(_ *dcpb.KVChangeReply, err error) error { return err }
		if err := errors.Join(
			errOf(s.Mkdir(ctx, &dcpb.KVMkdirRequest{Header: s.fromWorker(), Table: 3, Key: []byte("d"), Mode: 0o755})),
			errOf(s.Put(ctx, &dcpb.KVPutRequest{Header: s.fromWorker(), Table: 3, Key: row, Mode: 0o444})),
			errOf(s.Put(ctx, &dcpb.KVPutRequest{Header: s.fromWorker(), Table: 3, Key: row, Data: []byte("x")})),
		); err != nil {
			t.Fatal(err)
		}
		s.giveToRoot(t, "d", 0o700)
		h, free := s.fromWorker, []byte("free")
		for i, err := range []error{
			errOf(s.Put(ctx, &dcpb.KVPutRequest{Header: h(), Table: 3, Key: row, Replacement: 9})),
			errOf(s.Remove(ctx, &dcpb.KVRemoveRequest{Header: h(), Table: 3, Key: row})),
			errOf(s.Mkdir(ctx, &dcpb.KVMkdirRequest{Header: h(), Table: 3, Key: []byte("d/sub")})),
			errOf(s.SetAttr(ctx, &dcpb.KVSetAttrRequest{Header: h(), Table: 3, Key: row, TtlMs: new(int64(1))})),
			errOf(s.Rename(ctx, &dcpb.KVRenameRequest{Header: h(), Table: 3, From: row, To: free})),
			errOf(s.Rename(ctx, &dcpb.KVRenameRequest{Header: h(), Table: 3, From: row, To: free, Target: 6})),
		} {
			if !errors.Is(err, dc.Denied) {
				t.Errorf("change %d gives %v, want it denied", i, err)
			}
		}
	})
}

func TestEachGroupChecksItsNameOfARename(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
		root := dc.WithPrincipal(s.ctx, dc.System(1))
		for dir, mode := range map[string]uint32{"a-open": 0o777, "a-shut": 0o755, "z-open": 0o777, "z-shut": 0o755} {
			_, err := s.Mkdir(root, s.table, dir, mode)
			s.must(err, s.put(dir+"/f", dir))
		}
		user := dc.WithPrincipal(s.ctx, dc.Principal{UID: 9, GID: 9, Node: 1, ByPath: true, KernelGroups: []uint32{9}})
		for from, to := range map[string]string{"a-shut/f": "z-open/g", "a-open/f": "z-shut/g"} {
			if err := s.Rename(user, s.table, from, to, false); !errors.Is(err, dc.Denied) {
				s.Errorf("rename of %s to %s: %v, want it denied", from, to, err)
			}
		}
		s.must(s.Rename(user, s.table, "a-open/f", "z-open/g", false))
		if got := s.get("a-shut/f", 0) + " " + s.get("z-open/g", 0); got != "a-shut a-open" || s.stat().Rows != 4 {
			s.Errorf("got %s, and %d rows", got, s.stat().Rows)
		}
	})
}

// Concurrent puts travel in batches, which must be checked for the groups of each caller.
func TestBatchedPutsAreCheckedForTheirOwnGroups(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.w.Latency, s.table.GID, s.table.Mode = time.Millisecond, 20, 0o770
		var wg sync.WaitGroup
		for i := range 40 {
			who := dc.Principal{UID: 9, GID: 9, Node: 1, ByPath: true, KernelGroups: []uint32{9, 20 + uint32(i%2)}}
			wg.Go(func() {
				_, err := s.Put(dc.WithPrincipal(s.ctx, who), s.table, strconv.Itoa(i), client.KVPut{})
				if member := i%2 == 0; member && err != nil || !member && !errors.Is(err, dc.Denied) {
					s.Errorf("with the groups %v: %v", who.KernelGroups, err)
				}
			})
		}
		wg.Wait()
	})
}

// After dc.WrongEpoch a client sends its request again under a new id, so that must not be the answer to one that was
// applied.
func TestAWorkersRepeatedPutGetsItsAnswerAfterTheRowHasLeft(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, s *store) {
		put := s.appendFromWorker()
		first, err := s.Put(t.Context(), put)
		if err != nil {
			t.Fatal(err)
		}
		rename := &dcpb.KVRenameRequest{Header: s.header(), Table: 3, From: []byte("k"), To: []byte("z"), Target: 6}
		if _, err := s.Rename(t.Context(), rename); !errors.Is(err, dc.Unavailable) {
			t.Fatalf("rename: %v, want it to stay in progress", err)
		}
		if again, err := s.Put(t.Context(), put); err != nil || again.Revision != first.Revision {
			t.Errorf("the repeated put gives %v, %v; want %v", again, err, first)
		}
		if _, err := s.Put(t.Context(), s.appendFromWorker()); !errors.Is(err, dc.WrongEpoch) {
			t.Errorf("a new put gives %v, want it sent elsewhere", err)
		}
	})
}
