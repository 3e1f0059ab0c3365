package driver

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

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

// findTraps returns, by address, the original code wherever a process has a trapInstruction that its file has not.
// It returns nil if the search is incomplete.
func findTraps(pid int) map[int64][]byte {
	if trapInstruction == nil {
		return nil
	}
	dir := fmt.Sprintf("/proc/%d/", pid)
	memory, err := os.Open(dir + "mem")
	if err != nil {
		return nil
	}
	defer memory.Close()
	traps, searched := map[int64][]byte{}, int64(0)
	mappings, _ := os.ReadFile(dir + "maps")
	for line := range strings.Lines(string(mappings)) {
		var start, end, offset int64
		_, path, isFile := strings.Cut(strings.TrimSuffix(line, "\n"), " /")
		if _, err := fmt.Sscanf(line, "%x-%x r-xp %x", &start, &end, &offset); err != nil || !isFile {
			continue
		}
		if searched += end - start; searched > maxCodeBytes {
			return nil
		}
		if path = "/" + path; os.Geteuid() == 0 { // only root has sandboxes, and may follow these links
			path = fmt.Sprintf("%smap_files/%x-%x", dir, start, end)
		}
		for _, page := range copiedPages(dir+"pagemap", start, end) {
			if addTraps(traps, memory, page, readPage(path, offset+page-start)); len(traps) > maxBreakpoints {
				return nil
			}
		}
	}
	return traps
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

func readPage(path string, offset int64) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	page := make([]byte, os.Getpagesize())
	n, _ := f.ReadAt(page, offset)
	return page[:n]
}

func addTraps(traps map[int64][]byte, memory *os.File, page int64, original []byte) {
	now := make([]byte, len(original))
	n, _ := memory.ReadAt(now, page)
	for i, size := 0, len(trapInstruction); i+size <= n; i += size {
		if was := original[i : i+size]; bytes.HasPrefix(now[i:], trapInstruction) && !bytes.Equal(was, trapInstruction) {
			traps[page+int64(i)] = was
		}
	}
}

// removeNewTraps restores the code under all traps but those that findTraps had found before, such as uprobes.
func removeNewTraps(pid int, before map[int64][]byte) {
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer memory.Close()
	for address, code := range findTraps(pid) {
		if before[address] == nil {
			_, _ = memory.WriteAt(code, address)
		}
	}
}
