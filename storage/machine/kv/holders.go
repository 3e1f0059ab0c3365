package kv

import (
	"missingos/storage"
	"missingos/storage/command"
)

var holdersKey = []byte{'a'}

// Holders returns the nodes that may have read leases on rows of the group.
func Holders(r storage.Reader) []uint64 {
	h := &command.KVHolders{}
	load(r, holdersKey, h)
	return h.Nodes
}

func setHolders(tx storage.Tx, c *command.KVHolders) *command.KVResult {
	if len(c.Nodes) == 0 {
		tx.Delete(holdersKey)
	} else {
		tx.Set(holdersKey, encode(c))
	}
	return &command.KVResult{}
}
