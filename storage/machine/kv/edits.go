package kv

import (
	"missingos/srv/dc"
	"missingos/srv/dc/edits"
	"missingos/storage/command"
)

// editsField is the number of KVRow.edits. Unlike the others, its tag has two bytes.
const editsField = 16

// editsAfter returns KVRow.edits for the row that a put has made of old.
func (s *stage) editsAfter(c *command.KVPut, old *command.KVRow, revision dc.Revision) []byte {
	if !s.format015 || old == nil {
		return nil
	}
	was := edits.Version{Revision: dc.Revision(old.Revision), Size: uint64(len(old.Value))}
	switch c.How {
	case command.KVHow_KV_HOW_APPEND:
		return []byte(edits.Log(old.Edits).Append(was, len(c.Data), revision))
	case command.KVHow_KV_HOW_PATCH:
		return []byte(edits.Log(old.Edits).Patch(was, c.Offset, len(c.Data), revision))
	default:
		return nil
	}
}
