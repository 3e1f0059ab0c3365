package order

import (
	"errors"
	"fmt"
	"slices"

	"github.com/anishathalye/porcupine"
)

// Both of these verdicts fail a test, but only the first shows a defect of the product.
var (
	ErrViolation = errors.New("the history is not linearizable")
	ErrUndecided = errors.New("the history is undecided: the checkers found neither an order nor a violation")
)

const (
	// findSteps bounds the search in one partition. With a bound in time, the verdict would depend on the load.
	findSteps = 10_000_000
	// Porcupine's steps are cheaper, so it gets so many times as many.
	porcupineShare = 3
)

// Check returns nil if a history is linearizable, and otherwise wraps [ErrViolation] or [ErrUndecided]. The model must
// have Partition.
func Check(model porcupine.Model, ops []porcupine.Operation) error {
	return check(model, ops, findSteps)
}

func check(model porcupine.Model, ops []porcupine.Operation, maxSteps int) (err error) {
	for _, part := range model.Partition(ops) {
		switch result, stuck := decide(model, part, maxSteps); result {
		case porcupine.Illegal:
			return explain(ErrViolation, stuck)
		case porcupine.Unknown: // a later partition may still have a violation
			err = explain(ErrUndecided, stuck)
		}
	}
	return err
}

// decide begins with the checker that suits a partition, and goes by the other if that runs out of steps.
func decide(
	model porcupine.Model, ops []porcupine.Operation, maxSteps int,
) (result porcupine.CheckResult, stuck porcupine.Operation) {
	if slices.ContainsFunc(ops, func(op porcupine.Operation) bool { return op.Return == Never }) {
		if result, stuck = Find(model, ops, maxSteps); result == porcupine.Unknown {
			result = askPorcupine(model, ops, porcupineShare*maxSteps)
		}
		return result, stuck
	}
	if result = askPorcupine(model, ops, porcupineShare*maxSteps); result == porcupine.Ok {
		return result, stuck
	}
	second, stuck := Find(model, ops, maxSteps)
	if result == porcupine.Unknown {
		result = second
	}
	return result, stuck
}

// askPorcupine checks one partition. After maxSteps the model refuses every step, which ends the search.
func askPorcupine(model porcupine.Model, ops []porcupine.Operation, maxSteps int) porcupine.CheckResult {
	bounded := porcupine.Model{Init: model.Init, Step: func(state, input, output any) (bool, any) {
		if maxSteps--; maxSteps < 0 {
			return false, state
		}
		return model.Step(state, input, output)
	}}
	switch {
	case porcupine.CheckOperations(bounded, ops):
		return porcupine.Ok
	case maxSteps < 0:
		return porcupine.Unknown
	}
	return porcupine.Illegal
}

func explain(verdict error, stuck porcupine.Operation) error {
	return fmt.Errorf("%w; the search got as far as client %d, time %d to %d: %+v -> %+v",
		verdict, stuck.ClientId, stuck.Call, stuck.Return, stuck.Input, stuck.Output)
}
