package kv

import (
	"bytes"
	"cmp"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// The checks that a kernel makes of system calls, for the leader to make when it cannot trust the caller's kernel.
// No command is checked by them as it is applied.

// Entry checks that the caller can get to a key. It returns the permissions of the key's directory, and those of the
// row or directory at the key, or nil if there is none. rows must be those of the guard, which must not be nil.
func (g *Guard) Entry(rows Rows, table uint64, key []byte) (dir dc.Perm, entry *dc.Perm, err error) {
	if err := cmp.Or(CheckKey(g.op, key), g.reach(key, len(key)+1)); err != nil {
		return dir, nil, err
	}
	switch r := Row(rows, table, key); {
	case r == nil:
	case r.Dir && !hasPerm(r):
		entry = new(g.dirs[len(g.dirs)-1].perm.Implied())
	default:
		entry = new(permOf(r))
	}
	return g.parent(), entry, nil
}

// SameDir tells whether two keys are in one directory.
func SameDir(a, b []byte) bool {
	return bytes.Equal(a[:bytes.LastIndexByte(a, '/')+1], b[:bytes.LastIndexByte(b, '/')+1])
}

// LoadKeys returns the keys of a load.
func LoadKeys(c *command.KVLoad) ([][]byte, error) {
	rows, err := pairsOf("kv.load", c)
	keys := make([][]byte, len(rows))
	for i, p := range rows {
		keys[i] = p.Key
	}
	return keys, err
}
