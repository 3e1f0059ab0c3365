package unwind

import (
	"bytes"
	"debug/buildinfo"
	"encoding/binary"
	"io"
	"sort"
	"strings"
)

// Positions of words in runtime.moduledata.
const (
	moduleNames     = 1
	moduleUnits     = 4
	moduleFiles     = 7
	moduleValues    = 10
	moduleFunctions = 13
	moduleIndex     = 16
	moduleText      = 22
	moduleData      = 26
	moduleBSS       = 28
	moduleFuncData  = 40
	moduleWords     = 48
)

// Offsets in runtime._func, and the numbers of its tables.
const (
	funcName       = 4
	funcSPTable    = 16
	funcFileTable  = 20
	funcLineTable  = 24
	funcTableCount = 28
	funcUnit       = 32
	funcFlags      = 41
	funcDataCount  = 43
	funcTables     = 44

	inlineIndexTable = 2
	inlineTreeData   = 3
)

const go120Magic = 0xfffffff1

// A goTable is the pclntab of a Go binary. Package debug/gosym reads neither frame sizes nor inlined calls from it.
type goTable struct {
	binary                                 *Binary
	version                                string
	names, units, files, values, functions []byte
	count                                  int
	instructionBytes                       uint64
	text, funcData                         uint64
	data, bss                              [2]uint64 // start and end
}

// readGoTable returns nil unless b is a Go program. It searches for the runtime's moduledata, since a stripped binary
// has no symbol for it, and does so in memory, where its pointers have been relocated.
func readGoTable(b *Binary, memory io.ReaderAt, bias uint64) *goTable {
	if b.elf.Section(".go.buildinfo") == nil {
		return nil
	}
	info, err := buildinfo.Read(b.file)
	if err != nil {
		return nil
	}
	for _, name := range []string{".go.module", ".noptrdata"} {
		s := b.elf.Section(name)
		if s == nil {
			continue
		}
		for m := readWords(memory, s.Addr+bias, s.Size/wordBytes); len(m) >= moduleWords; m = m[1:] {
			if gap := m[moduleNames] - m[0]; gap < 64 || gap > 128 { // the names follow the header
				continue
			}
			if header := b.read(m[0]-bias, 8); header != nil && le.Uint32(header) == go120Magic {
				t := newGoTable(b, m[:moduleWords], bias)
				t.version, _, _ = strings.Cut(info.GoVersion, " ")
				t.instructionBytes = uint64(header[6])
				return t
			}
		}
	}
	return nil
}

func readWords(memory io.ReaderAt, addr, count uint64) []uint64 {
	data := readBytes(memory, addr, count*wordBytes)
	words := make([]uint64, len(data)/wordBytes)
	_, _ = binary.Decode(data, le, words)
	return words
}

func newGoTable(b *Binary, m []uint64, bias uint64) *goTable {
	slice := func(at int) []byte { return b.read(m[at]-bias, m[at+1]) }
	t := &goTable{
		binary: b, names: slice(moduleNames), files: slice(moduleFiles), values: slice(moduleValues),
		units: b.read(m[moduleUnits]-bias, m[moduleFiles]-m[moduleUnits]), functions: slice(moduleFunctions),
		count: int(m[moduleIndex+1]) - 1, text: m[moduleText] - bias, funcData: m[moduleFuncData] - bias,
		data: [2]uint64{m[moduleData] - bias, m[moduleData+1] - bias},
		bss:  [2]uint64{m[moduleBSS] - bias, m[moduleBSS+1] - bias},
	}
	// From Go 1.26 on that data is part of the table's section, which identifies the field even if it moves.
	if s := b.elf.Section(".gopclntab"); s != nil {
		for _, addr := range m[moduleFuncData:] {
			if addr > m[moduleFunctions] && addr-bias < s.Addr+s.Size {
				t.funcData = addr - bias
				break
			}
		}
	}
	return t
}

// A goFunc is one function of a goTable.
type goFunc struct {
	*goTable
	entry  uint64
	record []byte
}

// find returns nil for an address outside of Go code, and for a nil table.
func (t *goTable) find(addr uint64) *goFunc {
	if t == nil {
		return nil
	}
	entry := func(i int) uint64 { return t.text + uint64(le.Uint32(t.functions[8*i:])) }
	i := sort.Search(t.count+1, func(i int) bool { return entry(i) > addr }) - 1
	if i < 0 || i == t.count {
		return nil
	}
	f := &goFunc{t, entry(i), t.functions[le.Uint32(t.functions[8*i+4:]):]}
	if f.field(funcSPTable) == 0 { // C code that Go's linker has placed
		return nil
	}
	return f
}

func (f *goFunc) field(offset uint32) uint32 { return le.Uint32(f.record[offset:]) }

func (f *goFunc) name() string { return cString(f.names[f.field(funcName):]) }

func cString(data []byte) string {
	text, _, _ := bytes.Cut(data, []byte{0})
	return string(text)
}

// value looks addr up in the table that a field points to: pairs of varints that advance a value and the address.
// It returns -1 if there is no value.
func (f *goFunc) value(field uint32, addr uint64) int64 {
	if f.field(field) == 0 {
		return -1
	}
	table := bytes.NewReader(f.values[f.field(field):])
	for value, end := int64(-1), f.entry; ; {
		change, _ := binary.ReadVarint(table)
		length, err := binary.ReadUvarint(table)
		if err != nil || change == 0 && end != f.entry {
			return -1
		}
		if value, end = value+change, end+length*f.instructionBytes; addr < end {
			return value
		}
	}
}

func (f *goFunc) describe(addr uint64) (frames []Frame) {
	for {
		at := Frame{Function: f.name()}
		if file := f.value(funcFileTable, addr); file >= 0 {
			at.File = cString(f.files[le.Uint32(f.units[4*(int64(f.field(funcUnit))+file):]):])
			at.Line = int(f.value(funcLineTable, addr))
		}
		call := f.inlinedCall(addr)
		if call == nil || len(frames) == MaxFrames {
			return append(frames, at)
		}
		at.Function = cString(f.names[le.Uint32(call[4:]):])
		frames, addr = append(frames, at), f.entry+uint64(le.Uint32(call[8:]))
	}
}

// inlinedCall returns the runtime.inlinedCall that addr belongs to, or nil.
func (f *goFunc) inlinedCall(addr uint64) []byte {
	const callBytes = 16
	tables := f.field(funcTableCount)
	if tables <= inlineIndexTable || f.record[funcDataCount] <= inlineTreeData {
		return nil
	}
	index := f.value(funcTables+4*inlineIndexTable, addr)
	if index < 0 {
		return nil
	}
	tree := f.funcData + uint64(f.field(funcTables+4*(tables+inlineTreeData)))
	return f.binary.read(tree+uint64(index)*callBytes, callBytes)
}

func (c *cursor) stepGo(f *goFunc, addr uint64) error {
	const topFrame, switchesStacks = 1, 2
	if f.record[funcFlags]&(topFrame|switchesStacks) != 0 {
		return errOutermost
	}
	sp, known := c.regs[SP]
	size := f.value(funcSPTable, addr)
	name := f.name()
	c.interrupted = name == "runtime.asyncPreempt" || name == "runtime.sigpanic"
	switch top := sp + uint64(size); {
	case !known || size < 0, hasLinkRegister && size == 0 && c.regs[linkRegister] == 0:
		return c.stepByFramePointer()
	case !hasLinkRegister:
		c.regs = Registers{PC: c.word(top), SP: top + wordBytes}
	case size == 0:
		c.regs = Registers{PC: c.regs[linkRegister], SP: top}
	case c.interrupted: // the signal handler has pushed the link register
		c.regs = Registers{PC: c.word(sp), SP: top + 2*wordBytes, linkRegister: c.word(top)}
	default:
		c.regs = Registers{PC: c.word(sp), SP: top}
	}
	return nil
}
