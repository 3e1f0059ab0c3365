package order

import (
	"errors"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

// registers has one register for each of the clients 0 and 1. An operation without an input is a read.
var registers = porcupine.Model{
	Init: func() any { return 0 },
	Partition: func(ops []porcupine.Operation) [][]porcupine.Operation {
		parts := make([][]porcupine.Operation, 2)
		for _, op := range ops {
			parts[op.ClientId] = append(parts[op.ClientId], op)
		}
		return parts
	},
	Step: func(state, input, output any) (bool, any) {
		if input == nil {
			return state == output, state
		}
		return true, input
	},
}

// race is concurrent writes of 1 to n, and then a read.
func race(client, n int, returned int64, read int) []porcupine.Operation {
	ops := []porcupine.Operation{{ClientId: client, Output: read, Call: 200, Return: 201}}
	for value := 1; value <= n; value++ {
		ops = append(ops, porcupine.Operation{ClientId: client, Input: value, Call: int64(value), Return: returned})
	}
	return ops
}

func TestAnUndecidedHistoryIsNeitherAPassNorAViolation(t *testing.T) {
	for _, c := range []struct {
		name string
		ops  []porcupine.Operation
		want error
	}{
		{"linearizable", race(0, 3, 100, 1), nil},
		{"a stale read", race(0, 3, 100, 0), ErrViolation},
		{"many unknown outcomes", race(0, 40, Never, 1), nil},
		{"a wrong read among them", race(0, 20, Never, 99), ErrViolation},
		{"too many orders", race(0, 20, 100, 0), ErrUndecided},
		{"a violation beside those", slices.Concat(race(0, 20, 100, 0), race(1, 3, 100, 0)), ErrViolation},
	} {
		if got := check(registers, c.ops, 10_000); !errors.Is(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
