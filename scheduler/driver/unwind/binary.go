package unwind

import (
	"cmp"
	"debug/dwarf"
	"debug/elf"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sort"
	"strings"
	"sync"

	"github.com/go-delve/delve/pkg/dwarf/frame"
	"github.com/ianlancetaylor/demangle"
)

// maxTableBytes is the size beyond which a table of a binary is not read. All of its DWARF counts as one table.
const maxTableBytes = 128 << 20

var le = binary.LittleEndian

// A Binary is a program or shared library. Processes that map the same file share one, also concurrently.
// Its methods take addresses as the file has them, before relocation.
type Binary struct {
	file    io.ReaderAt
	elf     *elf.File
	fdes    frame.FrameDescriptionEntries
	symbols []elf.Symbol // functions, by address

	goOnce  sync.Once
	goTable *goTable

	mu    sync.Mutex
	dwarf func() (*dwarf.Data, error)
	names map[uint64][]Frame
}

// NewBinary reads the tables of an ELF file, which must stay open.
func NewBinary(file io.ReaderAt) (_ *Binary, err error) {
	defer catch(&err)
	f, err := elf.NewFile(file)
	if err != nil {
		return nil, err
	}
	if f.Class != elf.ELFCLASS64 || f.Machine != Machine {
		return nil, fmt.Errorf("programs for %v are not supported", f.Machine)
	}
	b := &Binary{file: file, elf: f, names: map[uint64][]Frame{}}
	b.dwarf = sync.OnceValues(f.DWARF)
	b.readSymbols()
	_ = b.readCallFrames() // the names are useful without them
	return b, nil
}

// catch turns a panic into an error. The libraries panic on malformed input, as does indexing a truncated Go table.
func catch(err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("malformed binary: %v", r)
	}
}

// fits tells whether the sections with those prefixes are small enough to read, once they are decompressed.
func (b *Binary) fits(prefixes ...string) bool {
	var total uint64
	for _, s := range b.elf.Sections {
		if slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(s.Name, p) }) {
			total += min(s.Size, maxTableBytes+1)
		}
	}
	return total <= maxTableBytes
}

func (b *Binary) readSymbols() {
	if b.fits(".symtab", ".strtab") {
		b.symbols, _ = b.elf.Symbols()
	}
	if len(b.symbols) == 0 && b.fits(".dynsym", ".dynstr") {
		b.symbols, _ = b.elf.DynamicSymbols()
	}
	b.symbols = slices.DeleteFunc(b.symbols, func(s elf.Symbol) bool {
		return elf.ST_TYPE(s.Info) != elf.STT_FUNC || s.Size == 0 || s.Section == elf.SHN_UNDEF
	})
	// The shortest of several aliases is the one that programmers write: read, and not __libc_read.
	slices.SortFunc(b.symbols, func(x, y elf.Symbol) int {
		return cmp.Or(cmp.Compare(x.Value, y.Value), len(x.Name)-len(y.Name), cmp.Compare(x.Name, y.Name))
	})
	b.symbols = slices.CompactFunc(b.symbols, func(x, y elf.Symbol) bool { return x.Value == y.Value })
}

func (b *Binary) readCallFrames() (err error) {
	defer catch(&err)
	s := b.elf.Section(".eh_frame")
	if s == nil || !b.fits(s.Name) {
		return nil
	}
	data, err := s.Data()
	if err != nil {
		return err
	}
	fdes, err := frame.Parse(data, le, 0, wordBytes, s.Addr)
	b.fdes = b.fdes.Append(fdes) // sorts them
	return err
}

// bias returns what the loader has added to the file's addresses, given one of its executable mappings.
func (b *Binary) bias(m *Mapping) (uint64, bool) {
	for _, p := range b.elf.Progs {
		overlaps := p.Off < m.Offset+m.End-m.Start && m.Offset < p.Off+p.Filesz
		if p.Type == elf.PT_LOAD && p.Flags&elf.PF_X != 0 && overlaps {
			return m.Start - m.Offset + p.Off - p.Vaddr, true
		}
	}
	return 0, false
}

// read returns the file's bytes at an address, or nil.
func (b *Binary) read(addr, size uint64) []byte {
	for _, p := range b.elf.Progs {
		if p.Type == elf.PT_LOAD && addr-p.Vaddr < p.Filesz {
			return readBytes(p, addr-p.Vaddr, size)
		}
	}
	return nil
}

// readBytes returns exactly size bytes, or nil.
func readBytes(r io.ReaderAt, at, size uint64) []byte {
	if size > maxTableBytes {
		return nil
	}
	data := make([]byte, size)
	if n, _ := r.ReadAt(data, int64(at)); n < len(data) {
		return nil
	}
	return data
}

// describe returns the frames at an address: the inlined calls, innermost first, and then the function itself.
// The result is shared.
func (b *Binary) describe(addr uint64) []Frame {
	b.mu.Lock()
	defer b.mu.Unlock()
	if frames, ok := b.names[addr]; ok {
		return frames
	}
	if f := b.goTable.find(addr); f != nil {
		b.names[addr] = f.describe(addr)
	} else {
		b.names[addr] = b.describeNativeLocked(addr)
	}
	return b.names[addr]
}

func (b *Binary) describeNativeLocked(addr uint64) []Frame {
	frames, err := b.sourceFramesLocked(addr)
	if err != nil {
		frames = []Frame{{}}
	}
	i := sort.Search(len(b.symbols), func(i int) bool { return b.symbols[i].Value > addr }) - 1
	if i >= 0 && addr-b.symbols[i].Value < b.symbols[i].Size {
		const log2MaxLength = 10
		name := demangle.Filter(b.symbols[i].Name, demangle.NoParams, demangle.MaxLength(log2MaxLength))
		frames[len(frames)-1].Function = name
	}
	return frames
}
