package kv_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// twinTxns returns a random transaction on two tables, and the same on one table whose keys begin with 0 or 1.
func twinTxns(r *rand.Rand, second *client.Descriptor) (divided, plain client.KVTxn) {
	row := func() (table *client.Descriptor, key, plainKey string) {
		n, key := r.IntN(2), []string{"a", "b/x", "b/y", "n", "z"}[r.IntN(5)]
		return []*client.Descriptor{nil, second}[n], key, fmt.Sprint(n, key)
	}
	for range r.IntN(3) {
		table, key, plainKey := row()
		divided.If = append(divided.If, client.KVCondition{Table: table, Key: key, Present: true})
		plain.If = append(plain.If, client.KVCondition{Key: plainKey, Present: true})
	}
	kinds := []client.KVAction{{Get: true}, {Add: new(int64(3))}, {Put: []byte("7")}, {Delete: true}}
	if r.IntN(8) == 0 {
		kinds[2].Put = []byte("no number")
	}
	branch := func() (divided, plain []client.KVAction) {
		for range r.IntN(6) {
			a := kinds[r.IntN(len(kinds))]
			twin := a
			a.Table, a.Key, twin.Key = row()
			divided, plain = append(divided, a), append(plain, twin)
		}
		return divided, plain
	}
	divided.Then, plain.Then = branch()
	divided.Else, plain.Else = branch()
	return divided, plain
}

func answerText(res client.KVTxnResult, err error) string {
	if err != nil {
		return dc.KindOf(err).String()
	}
	text := fmt.Sprint(res.Succeeded)
	for _, v := range res.Values {
		text += fmt.Sprintf(" %s+%s", strings.TrimLeft(v.Key, "01"), v.Value)
	}
	for _, v := range res.Reads {
		text += fmt.Sprintf(" %s=%s", strings.TrimLeft(v.Key, "01"), v.Value)
	}
	return text
}

func TestAnswersOfTransactionsDoNotDependOnWhereRowsLie(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		second, one, mover, r := s.w.Table(), s.w.Table(), s.w.Client(), rand.New(rand.NewPCG(1, 2))
		s.must(s.Split(s.ctx, s.table, "m"), s.Split(s.ctx, s.table, "y"))
		for round := range 20 {
			s.must(mover.Move(s.ctx, s.table, []string{"", "m", "y"}[round%3], home+dc.GroupID(r.IntN(3))))
			s.must(mover.Move(s.ctx, second, "", home+dc.GroupID(r.IntN(3))))
			var divided, plain [15]client.KVTxn
			for i := range divided {
				divided[i], plain[i] = twinTxns(r, &second)
			}
			for i := 0; i < len(divided); {
				for _, o := range s.Txns(s.ctx, s.table, divided[i:]) {
					if got, want := answerText(o.Result, o.Err), answerText(s.Txn(s.ctx, one, plain[i])); got != want {
						s.Fatalf("%+v gives %s (%v), want %s", plain[i], got, o.Err, want)
					}
					i++
				}
			}
		}
	})
}

func TestATransactionNamesTheTableThatWasDropped(t *testing.T) {
	for group := range dc.GroupID(3) { // a participant, the same group, and the coordinator
		inWorld(t, 3, func(s spread) {
			gone := s.w.Table()
			gone.Name, gone.Group, s.table.Group = "gone", home+group, home+1
			x := client.KVTxn{Then: []client.KVAction{{Key: "a", Append: []byte("x")}, {Table: &gone, Key: "b"}}}
			_, err := s.Txn(s.ctx, s.table, x)
			s.must(err, s.w.Client().DropTable(s.ctx, gone, false))
			_, err = s.Txn(s.ctx, s.table, x)
			if e, ok := errors.AsType[*dc.Error](err); !ok || e.Kind != dc.NotFound || e.Path != "gone" {
				s.Errorf("got %v", err)
			}
			if got := s.get("a", 0); got != "x" {
				s.Errorf("the other table has %q", got)
			}
		})
	}
}
