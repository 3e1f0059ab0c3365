package kv_test

import (
	"iter"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"pgregory.net/rapid"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

type emptyState struct{}

func (emptyState) Get([]byte) ([]byte, bool) { return nil, false }
func (emptyState) Scan(storage.Span) iter.Seq2[[]byte, []byte] {
	return func(func(k, v []byte) bool) {}
}

func drawTxn(t *rapid.T) *command.KVTxn {
	key := rapid.SampledFrom([][]byte{[]byte("a"), []byte("a/b"), []byte("a/c"), []byte("b"), []byte("z")})
	action := rapid.Custom(func(t *rapid.T) *command.KVAction {
		a := rapid.SampledFrom([]*command.KVAction{
			{Act: &command.KVAction_Put{Put: []byte("x")}},
			{Act: &command.KVAction_Add{Add: 1}},
			{Act: &command.KVAction_Delete{Delete: true}},
			{Act: &command.KVAction_Get{Get: true}},
		}).Draw(t, "action")
		a.Key = key.Draw(t, "key")
		return a
	})
	x := &command.KVTxn{Table: 1, Then: rapid.SliceOfN(action, 1, 2).Draw(t, "then")}
	if rapid.IntRange(0, 4).Draw(t, "conditional") == 4 {
		x.Conditions = []*command.KVCondition{{Key: key.Draw(t, "tested"), Present: true}}
	}
	return x
}

func TestABatchEqualsItsTransactionsOneByOne(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		apply := func(tx storage.Tx, op proto.Message) *command.KVResult {
			res := &command.KVResult{}
			if out, err := kv.New().Apply(tx, command.Append(nil, kv.Command(2, op))); err != nil {
				res.Refusal = command.NewRefusal(err)
			} else if err := command.Unmarshal(out, res); err != nil {
				t.Fatal(err)
			}
			return res
		}
		stateAfter := func(run func(storage.Tx)) []storage.Change {
			return storage.Changes(emptyState{}, 1000, func(tx storage.Tx) {
				apply(tx, &command.KVSetTable{Table: 1, HistoryMs: new(int64(60_000)), Versions: new(uint32(2))})
				apply(tx, &command.KVSplit{Table: 1, Key: []byte("m")})
				run(tx)
			})
		}
		txns := rapid.SliceOfN(rapid.Custom(drawTxn), 10, 40).Draw(t, "txns")
		var got, want []*command.KVResult
		batched := stateAfter(func(tx storage.Tx) { got = apply(tx, &command.KVTxns{Table: 1, Txns: txns}).Txns })
		single := stateAfter(func(tx storage.Tx) {
			for _, x := range txns {
				want = append(want, apply(tx, x))
			}
		})
		if diff := cmp.Diff(got, want, protocmp.Transform()) + cmp.Diff(batched, single); diff != "" {
			t.Fatal(diff)
		}
	})
}
