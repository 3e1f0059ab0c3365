package erasure

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/klauspost/reedsolomon"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	version     = 1
	footerBytes = file.BlockIDBytes + 8
)

// A Stripe describes the pieces of one block in one code.
type Stripe struct {
	Block file.BlockID
	Bytes int // of the block
	Code  file.Code
}

// RecordBytes is the length of what a holder stores of a block.
func RecordBytes(h file.Holder, blockBytes int) int {
	if h.Code == 0 {
		return blockBytes
	}
	s := Stripe{Bytes: blockBytes, Code: h.Code}
	return s.PayloadBytes() + s.TrailerBytes()
}

// PayloadBytes is where a piece's trailer begins.
func (s Stripe) PayloadBytes() int {
	return file.Holder{Code: s.Code, BlockBytes: s.Bytes}.PayloadBytes()
}

// TrailerBytes is the length of the trailer.
func (s Stripe) TrailerBytes() int {
	return s.Code.Pieces()*s.sumsBytes() + footerBytes + file.SumBytes
}

func (s Stripe) sumsBytes() int {
	return (s.PayloadBytes() + file.ChecksumBytes - 1) / file.ChecksumBytes * file.SumBytes
}

// Encode makes all pieces of a block. Before it returns them, it decodes the block again with all of the parity.
func (s Stripe) Encode(data []byte) ([][]byte, error) {
	size := s.PayloadBytes()
	original := func(i int) []byte { return data[min(i*size, len(data)):min((i+1)*size, len(data))] }
	pieces := make([][]byte, s.Code.Pieces())
	for i := range pieces {
		pieces[i] = make([]byte, size, size+s.TrailerBytes())
		copy(pieces[i], original(i))
	}
	if err := encoderOf(s.Code).Encode(pieces); err != nil {
		return nil, dc.Wrap(err, "block.encode", s.Block.String())
	}
	// The checksums come before the trial, so that damage in memory is found by one or the other.
	var sums []byte
	for _, p := range pieces {
		sums = append(sums, file.Sum(0, p)...)
	}
	trial := slices.Clone(pieces)
	clear(trial[:s.Code.Parity()])
	err := encoderOf(s.Code).ReconstructData(trial)
	for i := range s.Code.Data() {
		if err != nil || !bytes.HasPrefix(trial[i], original(i)) || !bytes.Equal(trial[i], pieces[i]) {
			return nil, s.damaged("the new pieces do not decode to the block")
		}
	}
	trailer := s.trailer(sums)
	for i := range pieces {
		pieces[i] = append(pieces[i], trailer...)
	}
	return pieces, nil
}

func (s Stripe) trailer(sums []byte) []byte {
	t := binary.LittleEndian.AppendUint32(s.Block.Append(slices.Clip(sums)), uint32(s.Bytes))
	t = binary.LittleEndian.AppendUint16(append(t, byte(s.Code.Data()), byte(s.Code.Parity())), version)
	return append(t, file.Sum(0, t)...)
}

// Verify returns dc.Corrupt unless trailer is intact and of this stripe, and part is what a piece has from off on.
// The part must begin at a multiple of file.ChecksumBytes, and end at one or with the payload.
func (s Stripe) Verify(index, off int, part, trailer []byte) error {
	each := s.sumsBytes()
	if len(trailer) != s.TrailerBytes() || !bytes.Equal(trailer, s.trailer(trailer[:s.Code.Pieces()*each])) {
		return s.damaged("the trailer of a piece is damaged, or belongs to another block")
	}
	sums := trailer[index*each : (index+1)*each]
	if !bytes.HasPrefix(sums[off/file.ChecksumBytes*file.SumBytes:], file.Sum(0, part)) {
		return s.damaged("a piece does not have the bytes that it was made with")
	}
	return nil
}

// Decode gives a part of one piece, verified. parts has the same part of at least K pieces by index, or nil.
func (s Stripe) Decode(index, off int, parts [][]byte, trailer []byte) ([]byte, error) {
	parts, required := slices.Clone(parts), make([]bool, len(parts))
	required[index] = true
	if err := encoderOf(s.Code).ReconstructSome(parts, required); err != nil {
		return nil, dc.Wrap(err, "block.decode", s.Block.String())
	}
	if err := s.Verify(index, off, parts[index], trailer); err != nil {
		return nil, err
	}
	return parts[index], nil
}

// Check returns dc.Corrupt unless data is the whole piece with this id.
func Check(record file.BlockID, data []byte) error {
	code, index := record.Piece()
	s := Stripe{Block: record.Whole(), Code: code}
	if footer := len(data) - file.SumBytes - footerBytes; footer > 0 {
		s.Bytes = int(binary.LittleEndian.Uint32(data[footer+file.BlockIDBytes:]))
	}
	if code == 0 || len(data) != s.PayloadBytes()+s.TrailerBytes() {
		return s.damaged("a piece has the wrong length")
	}
	return s.Verify(index, 0, data[:s.PayloadBytes()], data[s.PayloadBytes():])
}

func (s Stripe) damaged(what string) error {
	return dc.Errorf(dc.Corrupt, "block.verify", s.Block.String(), "%s", what)
}

var encoders = struct {
	mu     sync.Mutex
	byCode map[file.Code]reedsolomon.Encoder
}{byCode: map[file.Code]reedsolomon.Encoder{}}

func encoderOf(c file.Code) reedsolomon.Encoder {
	encoders.mu.Lock()
	defer encoders.mu.Unlock()
	if encoders.byCode[c] == nil {
		// Callers work on many blocks at once, so one call needs no goroutines.
		e, err := reedsolomon.New(c.Data(), c.Parity(), reedsolomon.WithMaxGoroutines(1))
		if err != nil {
			panic(err) // the list of codes is fixed
		}
		encoders.byCode[c] = e
	}
	return encoders.byCode[c]
}
