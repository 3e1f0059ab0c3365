package kv_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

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
