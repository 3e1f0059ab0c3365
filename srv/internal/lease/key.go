package lease

import "strings"

// A Key names a value. As the key of a change it also covers all below it: an empty Name is the whole table, and the
// zero Key the whole group.
type Key struct {
	Table   uint64 // 0 in /dc/lock
	Name    string
	Expires bool // the value can be removed by a command that does not name it; a change covers only such values
}

// Covers tells whether a change of k may change a value.
func (k Key) Covers(value Key) bool {
	if k.Table != 0 && k.Table != value.Table || k.Expires && !value.Expires {
		return false
	}
	rest, ok := strings.CutPrefix(value.Name, k.Name)
	return ok && (k.Name == "" || rest == "" || rest[0] == '/')
}

// Parent returns the key of the directory that k is in. Above a table is the whole group, which is its own parent.
func (k Key) Parent() Key {
	if k.Name == "" {
		k.Table = 0
	}
	k.Name = k.Name[:max(0, strings.LastIndexByte(k.Name, '/'))]
	return k
}
