package topic

import (
	"slices"

	"missingos/srv/dc"
	"missingos/storage/batch"
	"missingos/storage/segment"
)

// A record whose batch is too large for a frame takes several, one after the other in one segment. Each has the offset
// and the time, then splitMark, where its bytes begin in the batch and the size of that, as uvarints, and the bytes.
// Snapshots, backups and scrubs thus never meet a larger frame than before the format of 0.16.
const (
	splitMark  = 3 // no batch begins so, since there is no such framing
	splitBytes = dc.MiB
	// splitHeadBytes is the most that such a frame takes beside its bytes of the batch.
	splitHeadBytes = recordHeadBytes + 16
)

func splits(b []byte) bool { return len(b) > segment.MaxPayloadBytes-recordHeadBytes }

// appendFrames stores a record, and returns the new length of its segment.
func (s *step) appendFrames(id segment.ID, offset, timeMs uint64, b []byte) (end uint64) {
	if !splits(b) {
		return s.Append(id, fields{&offset, &timeMs}.append(nil), b)
	}
	mark, at, size := uint64(splitMark), uint64(0), uint64(len(b))
	for part := range slices.Chunk(b, splitBytes) {
		end = s.Append(id, fields{&offset, &timeMs, &mark, &at, &size}.append(nil), part)
		at += uint64(len(part))
	}
	return end
}

// A joiner makes records of the frames of a segment.
type joiner struct {
	offset uint64 // of the record that is begun
	begun  []byte // its batch so far
}

// add takes the payload of the next frame, and tells whether r is now a whole record. It sets all of r but At. A record
// that lacks a frame, as in a damaged backup, is left out.
func (j *joiner) add(r *Record, payload []byte) (whole bool) {
	r.Batch = fields{&r.Offset, &r.TimeMs}.take(payload)
	if len(r.Batch) > 0 && r.Batch[0] == splitMark {
		var at, size uint64
		part := fields{&at, &size}.take(r.Batch[1:])
		if at == 0 {
			j.offset, j.begun = r.Offset, make([]byte, 0, min(size, dc.MaxTopicLargePublishBytes))
		}
		if r.Offset != j.offset || at != uint64(len(j.begun)) {
			return false
		}
		if j.begun = append(j.begun, part...); uint64(len(j.begun)) < size {
			return false
		}
		r.Batch, j.begun = j.begun, nil
	}
	r.Head, _ = batch.ReadHead(r.Batch) // checked when it was appended
	return true
}
