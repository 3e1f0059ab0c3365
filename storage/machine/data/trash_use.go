package data

import (
	"missingos/storage"
	"missingos/storage/command"
)

// TrashUse is what a group knows of trashes in the whole cluster (docs/design/trash.md#clusters-without-a-trash).
type TrashUse string

// A group goes through these in order, and may skip the second. The last two are stored.
const (
	TrashUnknown TrashUse = ""
	TrashNever   TrashUse = "never" // no group has ever had a trash
	TrashUsed    TrashUse = "used"  // some group may have one
)

// LoadTrashUse reads it. A group that stores a trash needs no row to know.
func LoadTrashUse(rd storage.Reader) TrashUse {
	if HasTrash(rd) {
		return TrashUsed
	}
	row, _ := rd.Get(key(kindUse, 0))
	return TrashUse(row)
}

// HasTrash tells whether the group stores a trash, be it of a slot that is coming or has left.
func HasTrash(rd storage.Reader) bool {
	span := prefix(key(kindTrash, 0))
	span.KeysOnly = true
	for range rd.Scan(span) {
		return true
	}
	return false
}

func (o *operation) trashUse(c *command.DataTrashUse) (*command.DataResult, error) {
	if c.Used {
		o.tx.Set(key(kindUse, 0), []byte(TrashUsed))
	} else if LoadTrashUse(o.tx) == TrashUnknown {
		o.tx.Set(key(kindUse, 0), []byte(TrashNever))
	}
	return &command.DataResult{Groups: o.share.GetGroups()}, nil
}
