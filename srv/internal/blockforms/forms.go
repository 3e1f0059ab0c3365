package blockforms

import (
	"math"

	"missingos/srv/dc/file"
)

// Of returns the whole copy, and every piece of every code that the block could have. The holders name no node.
func Of(id file.BlockID, blockBytes int) []file.Holder {
	forms := []file.Holder{{}}
	if blockBytes < file.MinCodedBytes || !id.Codable() {
		return forms
	}
	for tag := range uint32(math.MaxUint8 + 1) { // the highest byte of a record's id
		if code, index := (file.BlockID{Node: tag << 24}).Piece(); code != 0 {
			forms = append(forms, file.Holder{Code: code, Index: index, BlockBytes: blockBytes})
		}
	}
	return forms
}
