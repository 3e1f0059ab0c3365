package kv_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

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

// After dc.WrongEpoch a client sends its request again under a new id, so that must not be the answer to one that was
// applied.
func TestAWorkersRepeatedPutGetsItsAnswerAfterTheRowHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		describe := func(context.Context, string, uint64) (string, dc.Perm, dc.GroupID, error) {
			return "t", dc.Perm{Mode: 0o777}, group, nil
		}
		lead := &leading{}
		s := &store{Service: kv.New(kv.Config{Replicas: lead, Peers: silentPeers{}, Describe: describe})}
		s.rep = replica.NewMemory(group, s.Kind())
		lead.Memory = s.rep
		defer s.rep.Close()
		synctest.Wait() // for the term to begin, since no client retries here
		appendFromWorker := func() *dcpb.KVPutRequest {
			h := s.header()
			h.Principal.Via = &dcpb.Delegation{Worker: true, Login: 1}
			how := uint32(command.KVHow_KV_HOW_APPEND)
			return &dcpb.KVPutRequest{
				Header: h, Table: 3, Key: []byte("k"), Data: []byte("x"), How: how,
				Replacement: 9,
			}
		}
		put := appendFromWorker()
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
		if _, err := s.Put(t.Context(), appendFromWorker()); !errors.Is(err, dc.WrongEpoch) {
			t.Errorf("a new put gives %v, want it sent elsewhere", err)
		}
	})
}
