package backup

import "missingos/srv/dc"

// maxDocumentBytes is less than S3 takes in one request.
const maxDocumentBytes = 4 * dc.GiB

// checkpointCost is how many bytes of objects are written for each byte of a large checkpoint.
const checkpointCost = 32

// sizes decide how many objects a backup has. The manifest, the listing and the memory of each command grow with that
// number. Tests scale them down.
type sizes struct {
	frameBytes                 int // a frame of blocks ends with the block that reaches this
	minPackBytes, maxPackBytes int64
	packs                      int64 // a backup that would have more gets larger ones
	smallCheckpointBytes       int64 // up to this size the cost of a checkpoint does not count
	documentBytes              int64
}

var defaultSizes = sizes{
	frameBytes: blockFrameBytes, minPackBytes: objectBytes, maxPackBytes: 256 * dc.MiB, packs: 1 << 19,
	smallCheckpointBytes: 256 * dc.KiB, documentBytes: maxDocumentBytes,
}

// packBytes is the size of new packs in a backup whose blocks, old and new, have blockBytes.
func (s sizes) packBytes(blockBytes int64) int {
	return int(min(max(blockBytes/s.packs, s.minPackBytes), s.maxPackBytes))
}
