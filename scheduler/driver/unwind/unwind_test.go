package unwind

import (
	"bytes"
	"debug/elf"
	"os"
	"testing"
)

// The tests on real processes are in package inspect.

func TestALoopOfFramePointersEnds(t *testing.T) {
	memory := le.AppendUint64(le.AppendUint64(make([]byte, 16), 16), 0x1008)
	p := &Process{Memory: bytes.NewReader(memory), Code: []Mapping{{Start: 0x1000, End: 0x2000}}}
	frames, err := p.Stack(Registers{PC: 0x1004, SP: 8, FP: 16})
	if err == nil || len(frames) < 2 || len(frames) > MaxFrames {
		t.Errorf("got %d frames and %v", len(frames), err)
	}
}

// FuzzBinary overwrites a part of a real program, and uses the result as both the file and the memory.
func FuzzBinary(f *testing.F) {
	program, _ := os.ReadFile("/bin/true")
	original, err := elf.NewFile(bytes.NewReader(program))
	if err != nil {
		f.Skip(err)
	}
	for _, s := range original.Sections {
		f.Add(uint32(s.Offset+8), bytes.Repeat([]byte{0xff}, 40), uint16(original.Entry))
	}
	f.Fuzz(func(t *testing.T, at uint32, patch []byte, pc uint16) {
		data := bytes.Clone(program)
		copy(data[int(at)%len(data):], patch)
		b, err := NewBinary(bytes.NewReader(data))
		code := Mapping{End: 1 << 16, Binary: func() (*Binary, error) { return b, err }}
		p := &Process{Memory: bytes.NewReader(data), Code: []Mapping{code}}
		if frames, err := p.Stack(Registers{PC: uint64(pc), SP: uint64(at)}); len(frames) == 0 && err == nil {
			t.Error("neither frames nor an error")
		}
	})
}
