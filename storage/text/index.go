package text

import (
	"encoding/binary"
	"iter"

	"missingos/srv/dc"
)

// A Store is a consistent view of the records of one index. A store without records is an empty index.
type Store interface {
	// Get returns a value that stays valid. This package does not change it.
	Get(key []byte) (value []byte, ok bool)
	// Scan yields the records with start <= key < end in order. Each must stay valid until the next is asked for.
	Scan(start, end []byte) iter.Seq2[[]byte, []byte]
}

// A Write sets a record, or deletes it if Value is empty.
type Write struct{ Key, Value []byte }

// A Batch must be applied atomically, and only to the state that it was computed from. It fits in one command.
type Batch []Write

// Info describes an index.
type Info struct {
	Documents, Words uint64
	Bytes            uint64 // of postings
	Segments         int
}

// Describe returns the size of an index. It reads one record.
func Describe(s Store) (Info, error) {
	x := open(s)
	info := Info{Documents: x.documents, Segments: len(x.segments)}
	for _, seg := range x.segments {
		info.Words += seg.liveWords
		info.Bytes += seg.bytes
	}
	return info, x.err
}

// The kinds of records. Numbers are big-endian in keys and varints in values.
const (
	recordDocument = 'd' // d<document>: its revision and key
	recordName     = 'k' // k<key>: its document and that document's length in words
	recordLive     = 'l' // l<document / liveBlock>: a bit for each document that has not been removed
	recordManifest = 'm'
	recordPage     = 'p' // p<segment><term>00<document>: a page, named after its last posting
)

const (
	formatVersion = 1
	liveBlock     = 4096
)

func numberKey(kind byte, n uint64) []byte { return binary.BigEndian.AppendUint64([]byte{kind}, n) }
func nameKey(key []byte) []byte            { return append([]byte{recordName}, key...) }

// The manifest is the root record of an index.
type manifest struct {
	nextDocument, nextSegment uint64
	documents                 uint64
	segments                  []segment // in the order of their documents
	merges                    []merge
	garbage                   []uint64 // segments whose pages are to be deleted
}

type segment struct {
	id        uint64
	first     uint64 // no document here has a lower number, and all in earlier segments do
	bytes     uint64
	words     uint64 // including those of removed documents
	liveWords uint64
	mergeInto uint64 // the output of the merge that reads this segment, or 0
}

// An index is the state of one call. After the first damaged record, err is set and decoding stops.
type index struct {
	manifest
	store Store
	live  map[uint64]*bitmap // the blocks read so far
	err   error
}

func open(s Store) *index {
	x := &index{store: s, live: map[uint64]*bitmap{}}
	value, ok := s.Get([]byte{recordManifest})
	if !ok {
		x.nextSegment = 1
		return x
	}
	d := x.decoder(value)
	if version := d.number(); version != formatVersion {
		x.err = dc.Errorf(dc.Unsupported, op, "", "the text index has format %d: upgrade this node", version)
		return x
	}
	x.nextDocument, x.nextSegment, x.documents = d.number(), d.number(), d.number()
	for n := d.number(); n > 0 && x.err == nil; n-- {
		x.segments = append(x.segments, segment{d.number(), d.number(), d.number(), d.number(), d.number(), d.number()})
	}
	for n := d.number(); n > 0 && x.err == nil; n-- {
		x.merges = append(x.merges, merge{d.number(), d.number(), d.number(), d.number(), d.bytes()})
	}
	for d.more() {
		x.garbage = append(x.garbage, d.number())
	}
	return x
}

func (m *manifest) write() Write {
	b := appendNumbers(nil, formatVersion, m.nextDocument, m.nextSegment, m.documents, uint64(len(m.segments)))
	for _, s := range m.segments {
		b = appendNumbers(b, s.id, s.first, s.bytes, s.words, s.liveWords, s.mergeInto)
	}
	b = appendNumbers(b, uint64(len(m.merges)))
	for _, g := range m.merges {
		b = appendBytes(appendNumbers(b, g.output, g.bytes, g.words, g.document), g.term)
	}
	return Write{[]byte{recordManifest}, appendNumbers(b, m.garbage...)}
}

func (m *manifest) newSegmentID() uint64 {
	m.nextSegment++
	return m.nextSegment - 1
}

func (x *index) damaged() {
	if x.err == nil {
		x.err = dc.Errorf(dc.Corrupt, op, "", "the text index is damaged: drop it and create it again")
	}
}

type bitmap [liveBlock / 8]byte

// liveBit returns the place of a document's bit in this call's copy of the bitmap.
func (x *index) liveBit(document uint64) (at *byte, mask byte) {
	block := x.live[document/liveBlock]
	if block == nil {
		block = new(bitmap)
		value, _ := x.store.Get(numberKey(recordLive, document/liveBlock))
		copy(block[:], value)
		x.live[document/liveBlock] = block
	}
	return &block[document%liveBlock/8], 1 << (document % 8)
}

func (x *index) isLive(s *segment, document uint64) bool {
	if s.liveWords == s.words {
		return true
	}
	at, mask := x.liveBit(document)
	return *at&mask != 0
}
