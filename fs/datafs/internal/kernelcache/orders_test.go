package kernelcache

import (
	"slices"
	"strings"
	"testing"
)

// An event changes a world, and returns false, with no change, if it cannot happen there.
type event[W any] struct {
	name string
	do   func(W) bool
}

// A world has the code under test, and a model of all around it.
type world interface {
	// state is equal for worlds that behave alike from here on.
	state() string
	// fault names the invariant that is broken, or is "".
	fault() string
}

// exploreOrders checks the invariants after every order of up to depth events. It returns the number of states.
func exploreOrders[W world](t *testing.T, depth int, fresh func() W, events []event[W]) int {
	t.Helper()
	seen := map[string]bool{}
	orders := [][]int{nil}
	for range depth {
		var longer [][]int
		for _, order := range orders {
			var w W
			for next, changed := 0, true; next < len(events); next++ {
				if changed {
					w = fresh()
					for _, e := range order {
						events[e].do(w)
					}
				}
				if changed = events[next].do(w); !changed {
					continue
				}
				order := append(slices.Clip(order), next)
				if fault := w.fault(); fault != "" {
					var names []string
					for _, e := range order {
						names = append(names, events[e].name)
					}
					t.Fatalf("%s, after: %s", fault, strings.Join(names, "; "))
				}
				if state := w.state(); !seen[state] {
					seen[state] = true
					longer = append(longer, order)
				}
			}
		}
		orders = longer
	}
	return len(seen)
}
