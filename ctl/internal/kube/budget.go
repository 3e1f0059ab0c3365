package kube

import "errors"

// Objects refer to each other, so a small input can ask for much time or memory. Each loop over what references reach
// pays from one budget, in units of one look at a field.
const (
	maxWork = 1 << 28

	visitCost = 4       // of entering a list or a mapping
	byteCost  = 4       // of a byte that a reference repeats
	entryCost = 256     // of keeping a variable, a file or a host name
	trialCost = 1 << 12 // of asking jobspec
)

var errTooMuchWork = errors.New("the references in the manifests repeat too much (maxWork); convert fewer at a time")

// A budget is the work that a conversion may still do. A nil one has no end.
type budget int

// spend ends the conversion with a panic, which catch turns into its error.
func (b *budget) spend(work int) {
	if b == nil {
		return
	}
	if *b -= budget(work); *b < 0 {
		panic(errTooMuchWork)
	}
}

func (b *budget) keep(text string) { b.spend(entryCost + byteCost*len(text)) }

// catch must be deferred.
func (b *budget) catch(err *error) {
	if *b < 0 && recover() != nil {
		*err = errTooMuchWork
	}
}
