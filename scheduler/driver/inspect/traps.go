package inspect

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"runtime"
	"slices"

	"missingos/srv/dc"
)

// A debugger that is killed leaves its breakpoints in the code, and so does Delve on SIGHUP. The process would die of
// SIGTRAP at the first. They can be found without the debugger: writing one gives the process a private copy of the
// page, which then differs from the mapped file.

const (
	maxCodeBytes   = 4 * dc.GiB // that are searched
	maxBreakpoints = 4096
)

// trapInstruction is what gdb and Delve write: int3, or brk #0.
var trapInstruction = map[string][]byte{"amd64": {0xcc}, "arm64": {0, 0, 0x20, 0xd4}}[runtime.GOARCH]

// Traps has, by address, the original code wherever a process has a trap instruction that its file has not.
type Traps map[int64][]byte

type trapsRequest struct {
	Remove bool
	Except Traps
}

// FindTraps returns nil if the search is incomplete.
func FindTraps(ctx context.Context, t Target) (found Traps) {
	_ = ask(ctx, request{Targets: []Target{t}, Traps: &trapsRequest{}}, func(traps Traps) { found = traps })
	return found
}

// RemoveTraps restores the code under the traps that it finds, except those that were there before, such as uprobes.
func RemoveTraps(ctx context.Context, t Target, before Traps) error {
	return ask(ctx, request{Targets: []Target{t}, Traps: &trapsRequest{true, before}}, func(Traps) {})
}

func serveTraps(t Target, r *trapsRequest) Traps {
	p, err := openProcess(t)
	if err != nil {
		return nil
	}
	defer p.memory.Close()
	traps := p.findTraps()
	if !r.Remove {
		return traps
	}
	writable, err := os.OpenFile(p.path("mem"), os.O_WRONLY, 0)
	if err != nil {
		return nil
	}
	defer writable.Close()
	for address, code := range traps {
		if r.Except[address] == nil && p.check() == nil {
			_, _ = writable.WriteAt(code, address)
		}
	}
	return traps
}

func (p *process) findTraps() Traps {
	traps, searched := Traps{}, uint64(0)
	for _, m := range p.mappings {
		if m.permissions != "r-xp" || m.inode == 0 {
			continue
		}
		if searched += m.end - m.start; searched > maxCodeBytes || trapInstruction == nil {
			return nil
		}
		for _, page := range copiedPages(p.path("pagemap"), int64(m.start), int64(m.end)) {
			if p.addTraps(traps, &m, page); len(traps) > maxBreakpoints {
				return nil
			}
		}
	}
	return traps
}

func (p *process) addTraps(traps Traps, m *mapping, page int64) {
	f, _, err := p.openMapped(m)
	if err != nil {
		return
	}
	defer f.Close()
	original := make([]byte, os.Getpagesize())
	n, _ := f.ReadAt(original, page+int64(m.offset-m.start))
	now := p.copyMemory(uint64(page), uint64(n))
	for i, size := 0, len(trapInstruction); i+size <= len(now); i += size {
		if bytes.HasPrefix(now[i:], trapInstruction) && !bytes.HasPrefix(original[i:], trapInstruction) {
			traps[page+int64(i)] = original[i : i+size]
		}
	}
}

// copiedPages lists the pages of a range that are no longer those of a file; see proc_pid_pagemap(5).
func copiedPages(pagemap string, start, end int64) (pages []int64) {
	const entryBytes, presentOrSwapped, ofFile = 8, 3 << 62, 1 << 61
	f, err := os.Open(pagemap)
	if err != nil {
		return nil
	}
	defer f.Close()
	size := int64(os.Getpagesize())
	entries := make([]byte, (end-start)/size*entryBytes)
	_, _ = f.ReadAt(entries, start/size*entryBytes)
	for entry := range slices.Chunk(entries, entryBytes) {
		if bits := binary.NativeEndian.Uint64(entry); bits&presentOrSwapped != 0 && bits&ofFile == 0 {
			pages = append(pages, start)
		}
		start += size
	}
	return pages
}
