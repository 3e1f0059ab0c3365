package inspect

import (
	"debug/elf"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	maxSegments = 0xffff - 2 // what the ELF header can count beside the notes
	// minGapBytes is the length from which a range of untouched pages is left out of a core.
	minGapBytes = 64 << 10
)

var pageBytes = uint64(os.Getpagesize())

func wholePages(bytes uint64) uint64 { return (bytes + pageBytes - 1) &^ (pageBytes - 1) }

// segments chooses the memory that goes into a core. Untouched pages become the part of a segment that has no content
// in the file, which debuggers read as zeros. Holes alone would not survive reading the file through the mount.
func (p *process) segments() ([]elf.Prog64, error) {
	if len(p.mappings) > maxSegments {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the process has more than %d mappings", maxSegments)
	}
	pagemap, err := os.Open(p.path("pagemap"))
	if err != nil {
		return nil, err
	}
	defer pagemap.Close()
	for gap := uint64(minGapBytes); ; gap *= 8 {
		list := segmentList{gap: gap}
		for _, m := range p.mappings {
			if m.excluded && m.path != vdso {
				continue
			}
			list.begin(&m)
			if err := p.chooseContent(&m, pagemap, list.include); err != nil {
				return nil, err
			}
		}
		if len(list.all) <= maxSegments {
			return list.all, nil
		}
	}
}

// chooseContent calls include, in order, with the parts of a mapping that a debugger cannot find in a file.
func (p *process) chooseContent(m *mapping, pagemap *os.File, include func(start, end uint64)) error {
	switch {
	case m.path == vdso, m.inode != 0 && m.modified:
		include(m.start, m.end)
	case m.modified:
		return touchedPages(m, pagemap, include)
	case m.deleted, strings.HasPrefix(m.path, "/dev/shm/"): // shared memory, or a program that was replaced
		f, _, err := p.openMapped(m)
		if err != nil {
			return touchedPages(m, pagemap, include)
		}
		defer f.Close()
		storedPages(m, f, include)
	case m.inode != 0 && m.offset == 0 && m.has("r") && m.has("p"): // an ELF header, with the build id
		include(m.start, m.start+pageBytes)
	}
	return nil
}

func touchedPages(m *mapping, pagemap *os.File, include func(start, end uint64)) error {
	const presentOrSwapped, batchPages = 3 << 62, 8192
	for addr := m.start; addr < m.end; {
		entries := make([]byte, 8*min(batchPages, (m.end-addr)/pageBytes))
		if _, err := pagemap.ReadAt(entries, int64(addr/pageBytes*8)); err != nil {
			return err
		}
		for ; len(entries) > 0; entries, addr = entries[8:], addr+pageBytes {
			if le.Uint64(entries)&presentOrSwapped != 0 {
				include(addr, addr+pageBytes)
			}
		}
	}
	return nil
}

// storedPages also finds the pages of shared memory that only other processes have touched.
func storedPages(m *mapping, f *os.File, include func(start, end uint64)) {
	base := m.start - m.offset
	for addr := m.start; addr < m.end; {
		data, err := f.Seek(int64(addr-base), unix.SEEK_DATA)
		if err != nil || base+uint64(data) >= m.end {
			return
		}
		hole, err := f.Seek(data, unix.SEEK_HOLE)
		if err != nil || hole <= data {
			return
		}
		addr = min(base+wholePages(uint64(hole)), m.end)
		include(base+uint64(data)&^(pageBytes-1), addr)
	}
}

type segmentList struct {
	gap uint64
	all []elf.Prog64
}

// begin adds a mapping without content.
func (l *segmentList) begin(m *mapping) {
	s := elf.Prog64{Type: uint32(elf.PT_LOAD), Vaddr: m.start, Memsz: m.end - m.start, Align: pageBytes}
	for permission, flag := range map[string]elf.ProgFlag{"r": elf.PF_R, "w": elf.PF_W, "x": elf.PF_X} {
		if m.has(permission) {
			s.Flags |= uint32(flag)
		}
	}
	l.all = append(l.all, s)
}

// include gives content to a range of the last mapping. After a long gap it splits the segment.
func (l *segmentList) include(start, end uint64) {
	last := &l.all[len(l.all)-1]
	if start-(last.Vaddr+last.Filesz) < l.gap {
		last.Filesz = end - last.Vaddr
		return
	}
	next := *last
	last.Memsz = start - last.Vaddr
	next.Vaddr, next.Filesz, next.Memsz = start, end-start, next.Memsz-last.Memsz
	l.all = append(l.all, next)
}
