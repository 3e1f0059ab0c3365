package block

import (
	"errors"
	"hash/crc32"
	"os"
	"slices"
)

// The file JOURNAL has the changes since INDEX was written, in batches. A batch has the boot count, the numbers of
// segment ends and of entries, those themselves, and a checksum. The checksum continues that of the batch before, or of
// INDEX, so a journal fits no other INDEX. The journal only saves time: scanning the segments finds the same blocks.
const (
	journalName      = "JOURNAL"
	batchHeaderBytes = 12
)

// A journalTail is where the next batch goes.
type journalTail struct {
	offset int64
	sum    uint32
}

// A batch has the encoded parts of one checkpoint.
type batch struct{ ends, entries []byte }

// emptyJournal is the tail after an INDEX with that checksum, which is 0 if there is none.
func emptyJournal(salt uint64, indexSum uint32) journalTail {
	return journalTail{sum: crc32.Update(indexSum, castagnoli, le.AppendUint64(nil, salt))}
}

func encodeBatch(tail journalTail, boot uint32, ends segmentEnds, changes []entry) ([]byte, journalTail) {
	b := le.AppendUint32(le.AppendUint32(le.AppendUint32(nil, boot), uint32(len(ends))), uint32(len(changes)))
	b = ends.appendTo(b)
	for _, e := range changes {
		b = appendEntry(b, e)
	}
	sum := crc32.Update(tail.sum, castagnoli, b)
	b = le.AppendUint32(b, sum)
	return b, journalTail{tail.offset + int64(len(b)), sum}
}

// decodeJournal returns the batches before the first that is torn or damaged, and the boot count of the last of them.
func decodeJournal(b []byte, tail journalTail) (batches []batch, boot uint32, _ journalTail) {
	for len(b) >= batchHeaderBytes {
		entriesAt := batchHeaderBytes + segmentEndBytes*int64(le.Uint32(b[4:]))
		sumAt := entriesAt + entryBytes*int64(le.Uint32(b[8:]))
		size := sumAt + crc32.Size
		if size > int64(len(b)) || crc32.Update(tail.sum, castagnoli, b[:sumAt]) != le.Uint32(b[sumAt:]) {
			break
		}
		batches = append(batches, batch{b[batchHeaderBytes:entriesAt], b[entriesAt:sumAt]})
		boot, tail, b = le.Uint32(b), journalTail{tail.offset + size, le.Uint32(b[sumAt:])}, b[size:]
	}
	return batches, boot, tail
}

// replayJournal brings the index and ends up to the last checkpoint. This opening must not have been counted yet.
//
// Each opening adds a batch to a journal that it accepts. If the last one has not, it may have been by an older
// release, which can truncate a segment and write other records where the journal knows of some.
func (s *Store) replayJournal(ends segmentEnds) {
	b, err := s.files.dir.ReadFile(journalName)
	batches, boot, tail := decodeJournal(b, s.journal)
	if boot != s.boot {
		batches, tail = nil, s.journal
	}
	if tail.offset < int64(len(b)) || err != nil && !errors.Is(err, os.ErrNotExist) {
		s.cfg.Log.Info("block journal is outdated or incomplete: scanning the rest", "dir", s.cfg.Dir, "err", err)
	}
	for _, batch := range batches {
		ends.decode(batch.ends)
		for b := range slices.Chunk(batch.entries, entryBytes) {
			var e entry
			e.decode(b)
			s.index.apply(e)
			s.sinceIndex.add(e)
		}
	}
	s.journal = tail
}

// appendJournal durably adds a batch. After a failure, the next one takes its place.
func (s *Store) appendJournal(ends segmentEnds, changes []entry) error {
	f, err := s.files.dir.OpenFile(journalName, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	b, tail := encodeBatch(s.journal, s.boot, ends, changes)
	_, err = f.WriteAt(b, s.journal.offset)
	err = errors.Join(err, f.Truncate(tail.offset), s.cfg.fsync(f), f.Close())
	if err == nil && s.journal.offset == 0 {
		err = s.syncDir()
	}
	if err == nil {
		s.journal = tail
	}
	return err
}
