package model

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/anishathalye/porcupine"

	"missingos/tests/internal/order"
	"missingos/tests/linear"
)

// inventCells returns a linearizable history in which operation i takes effect at time 10*i. Each period ends with an
// outage, in which no write is answered, and only some of the first take effect. Some calls are slow.
func inventCells(r *rand.Rand, unique bool, length, period, outage int) (ops []porcupine.Operation) {
	state := firstCells
	for i := range length {
		var call cellsCall
		switch c := r.Perm(len(state)); r.IntN(10) {
		case 0:
			call.If = state
		case 1, 2:
			call.If[c[0]] = state[c[0]]
		case 3:
			call.Put[c[0]] = 1 + r.IntN(greatestNumber)
		case 4, 5:
			condition := pick(r, c[:3]...)
			call.If[condition], call.Put[c[0]], call.Put[c[1]] = state[condition], state[c[1]], state[c[0]]
		default:
			call.If[c[0]] = 1 + r.IntN(greatestNumber)
		}
		outcome, next := call.apply(state, unique)
		at, slack := int64(10*i), int64(30)
		if r.IntN(100) == 0 {
			slack = 1000
		}
		op := porcupine.Operation{Input: call, Output: outcome, Call: at - r.Int64N(slack), Return: at + r.Int64N(slack)}
		if since := i%period - (period - outage); call.Put != (cells{}) && since >= 0 {
			op.Output, op.Return = unknown, order.Never
			if since >= 10 || r.IntN(2) == 0 {
				next = state
			}
		}
		ops, state = append(ops, op), next
	}
	return ops
}

func TestManyUnknownOutcomesAreDecided(t *testing.T) {
	for seed := range uint64(4) {
		unique, history := seed%2 == 0, linear.NewHistory()
		for _, op := range inventCells(rand.New(rand.NewPCG(seed, 0)), unique, 3000, 700, 60) {
			history.Add(0, op.Call, op.Return, op.Input, op.Output)
		}
		history.Check(t, cellsModel(unique), 50)
	}
}

func TestTheSearchAgreesWithPorcupine(t *testing.T) {
	r, verdicts := rand.New(rand.NewPCG(1, 0)), map[porcupine.CheckResult]int{}
	for i := range 1000 {
		model, ops := cellsModel(i%2 == 0), inventCells(r, i%2 == 0, 25, 15, 10)
		for range 2 {
			a, b := &ops[r.IntN(len(ops))], &ops[r.IntN(len(ops))]
			if a.Output != unknown && b.Output != unknown {
				a.Input, a.Output = b.Input, b.Output
			}
		}
		got, _ := order.Find(model, ops, 1e6)
		if want := porcupine.CheckOperationsTimeout(model, ops, 0); got != want {
			t.Fatalf("got %s, want %s for %+v", got, want, ops)
		}
		verdicts[got]++
	}
	if verdicts[porcupine.Ok] < 100 || verdicts[porcupine.Illegal] < 100 {
		t.Errorf("the verdicts are too much alike: %v", verdicts)
	}
}

func TestAWrongAnswerAmongManyUnknownOutcomesIsNamed(t *testing.T) {
	ops := inventCells(rand.New(rand.NewPCG(1, 0)), true, 1000, 100, 10)
	wrong := &ops[950]
	wrong.Input, wrong.Output = cellsCall{If: cells{4, 4}}, succeeded // which the unique index forbids
	if got, stuck := order.Find(cellsModel(true), ops, 200_000); got == porcupine.Ok || stuck != *wrong {
		t.Errorf("got %s at %+v, want a failure at %+v", got, stuck, *wrong)
	}
}

func TestAnUnknownWriteTakesEffectAtAnyTimeButOnce(t *testing.T) {
	var ops []porcupine.Operation
	for i := range 60 {
		put := linear.RowCall{Verb: linear.Put, Value: fmt.Sprint(i)}
		ops = append(ops, porcupine.Operation{Input: put, Output: linear.RowAnswer{Unknown: true}, Return: order.Never})
	}
	for at, value := range []string{"30", "59", "0", "30"} {
		get, answer := linear.RowCall{Verb: linear.Get}, linear.RowAnswer{Done: true, Value: value}
		ops = append(ops, porcupine.Operation{Input: get, Output: answer, Call: int64(at), Return: int64(at)})
	}
	if got, _ := order.Find(linear.Rows, ops[:len(ops)-1], 1e6); got != porcupine.Ok {
		t.Errorf("late writes are %s", got)
	}
	if got, _ := order.Find(linear.Rows, ops, 1e6); got != porcupine.Illegal {
		t.Errorf("a value that returns is %s", got)
	}
}
