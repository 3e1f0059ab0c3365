// Package recoverypb has the calls by which `dcd recover` examines and changes the surviving nodes.
package recoverypb

import "slices"

// Excludes tells whether node n is shut out. A nil record shuts nobody out.
func (x *Record) Excludes(n uint64) bool {
	return n <= x.GetLastNode() && x != nil && !slices.Contains(x.Survivors, n)
}
