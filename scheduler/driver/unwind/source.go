package unwind

import (
	"debug/dwarf"
	"errors"
	"slices"

	"github.com/go-delve/delve/pkg/dwarf/godwarf"
	"github.com/go-delve/delve/pkg/dwarf/reader"
)

var errNoSource = errors.New("no line information")

// sourceFramesLocked finds the source lines of an address in the DWARF. The last frame has no name yet.
func (b *Binary) sourceFramesLocked(addr uint64) (frames []Frame, err error) {
	defer catch(&err)
	if b.elf.Section(".debug_info") == nil || !b.fits(".debug_") {
		return nil, errNoSource
	}
	data, err := b.dwarf()
	if err != nil {
		return nil, err
	}
	entries := data.Reader()
	unit, err := entries.SeekPC(addr)
	if err != nil {
		return nil, err
	}
	lines, _ := data.LineReader(unit)
	if lines == nil {
		return nil, errNoSource
	}
	at := lineOf(lines, addr)
	for _, call := range inlinedCalls(data, entries, addr) {
		at.Function, _ = call.Val(dwarf.AttrName).(string)
		frames = append(frames, at)
		file, _ := call.Val(dwarf.AttrCallFile).(int64)
		line, _ := call.Val(dwarf.AttrCallLine).(int64)
		at = Frame{File: lines.Files()[file].Name, Line: int(line)}
	}
	return append(frames, at), nil
}

// lineOf does not use LineReader.SeekPC, which expects ascending addresses. GCC puts main before the other functions.
func lineOf(lines *dwarf.LineReader, addr uint64) Frame {
	for last, next := (dwarf.LineEntry{}), (dwarf.LineEntry{}); lines.Next(&next) == nil; last = next {
		if last.File != nil && !last.EndSequence && last.Address <= addr && addr < next.Address {
			return Frame{File: last.File.Name, Line: last.Line}
		}
	}
	return Frame{}
}

// inlinedCalls searches the rest of a compilation unit for the calls that are inlined at addr, innermost first.
func inlinedCalls(data *dwarf.Data, entries *dwarf.Reader, addr uint64) []*godwarf.Tree {
	for {
		e, _ := entries.Next()
		if e == nil || e.Tag == dwarf.TagCompileUnit {
			return nil
		}
		if e.Tag != dwarf.TagSubprogram {
			continue
		}
		ranges, _ := data.Ranges(e)
		if slices.ContainsFunc(ranges, func(r [2]uint64) bool { return r[0] <= addr && addr < r[1] }) {
			if function, err := godwarf.LoadTree(e.Offset, data, 0); err == nil {
				return reader.InlineStack(function, addr)
			}
		}
	}
}
