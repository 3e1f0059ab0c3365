package data

import (
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// Written is emitted for each new version of a regular file, with the bytes that differ from the version before.
type Written struct {
	Ino        file.Ino
	Version    uint64
	Ranges     []file.Range
	Fragmented bool  // the file has more extents than a node knows at a time
	Ctime      int64 // of the change
}

// nextVersion gives a regular file its next version. The caller stores in.
func (o *operation) nextVersion(in *command.DataInode, changed ...file.Range) {
	in.Version++
	o.tx.Emit(Written{inoOf(in), in.Version, changed, in.Extents > file.MaxExtentsPage, o.now})
}

// rangesOf returns the bytes that a commit changes. An inline run that it only moves into a block is not among them.
func rangesOf(c *command.DataCommit) []file.Range {
	ranges := make([]file.Range, 0, len(c.Pieces)+1)
	for _, p := range c.Pieces {
		ranges = append(ranges, file.Range{From: p.Off, To: p.Off + p.Len})
	}
	if len(ranges) > 0 && c.Fold != 0 {
		ranges[0].From += c.FoldLen
	}
	if c.HasInline {
		ranges = append(ranges, file.Range{From: c.InlineOff, To: c.InlineOff + int64(len(c.Inline))})
	}
	return ranges
}
