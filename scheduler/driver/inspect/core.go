package inspect

import (
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"strings"

	"missingos/scheduler/driver/unwind"
	"missingos/srv/dc"
)

type coreRequest struct {
	Path     string
	MaxBytes uint64
}

type coreResult struct {
	Gone    bool
	Kind    dc.Kind
	Failure string
}

// Core writes an ELF core file of a process that the caller has stopped or frozen. It fails with dc.NoSpace, before
// it writes anything, if the file would be larger than maxBytes. After a failure the caller removes the file.
func Core(ctx context.Context, t Target, path string, maxBytes uint64) error {
	var result coreResult
	r := request{Targets: []Target{t}, Core: &coreRequest{path, maxBytes}}
	err := ask(ctx, r, func(r coreResult) { result = r })
	switch {
	case result.Gone:
		return ErrGone
	case result.Failure != "":
		return dc.Errorf(result.Kind, "", "", "%s", result.Failure)
	}
	return err
}

func serveCore(t Target, r *coreRequest) coreResult {
	if err := writeCore(t, r); err != nil {
		return coreResult{err == ErrGone, dc.KindOf(err), err.Error()}
	}
	return coreResult{}
}

func writeCore(t Target, r *coreRequest) error {
	p, err := openProcess(t)
	if err != nil {
		return err
	}
	defer p.memory.Close()
	threads, err := p.threadNotes() // waits until all have stopped
	if err != nil {
		return err
	}
	p.mappings = parseMappings(p.read("smaps"), p.root())
	segments, err := p.segments()
	if err != nil {
		return cmp.Or(p.check(), err)
	}
	head, size := layOut(append(p.processNotes(), threads...), segments)
	if size > r.MaxBytes {
		return dc.Errorf(dc.NoSpace, "", "", "the core needs %d MiB, and %d MiB are left for cores on its node",
			size/dc.MiB+1, r.MaxBytes/dc.MiB)
	}
	f, err := os.OpenFile(r.Path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Write(head); err != nil {
		return err
	}
	if err := p.copySegments(f, segments); err != nil {
		return err
	}
	return cmp.Or(p.check(), f.Truncate(int64(size)), f.Close())
}

// layOut gives the segments their offsets. It returns what precedes their content, and the size of the file.
func layOut(notes []byte, segments []elf.Prog64) (head []byte, size uint64) {
	const headerBytes, segmentBytes = 64, 56
	header := elf.Header64{
		Type: uint16(elf.ET_CORE), Machine: uint16(unwind.Machine), Version: uint32(elf.EV_CURRENT),
		Ehsize: headerBytes, Phoff: headerBytes, Phentsize: segmentBytes, Phnum: uint16(1 + len(segments)),
	}
	copy(header.Ident[:], append([]byte(elf.ELFMAG), byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)))
	first := elf.Prog64{
		Type: uint32(elf.PT_NOTE), Off: headerBytes + segmentBytes*uint64(header.Phnum), Filesz: uint64(len(notes)),
	}
	size = wholePages(first.Off + first.Filesz)
	for i := range segments {
		segments[i].Off, size = size, size+segments[i].Filesz
	}
	head, _ = binary.Append(head, le, header)
	head, _ = binary.Append(head, le, first)
	head, _ = binary.Append(head, le, segments)
	return append(head, notes...), size
}

// copySegments leaves holes for zeros, and for pages that cannot be read, such as those beyond the end of a file.
func (p *process) copySegments(f *os.File, segments []elf.Prog64) error {
	const chunkBytes = 256 << 10
	chunk, zeros := make([]byte, chunkBytes), make([]byte, chunkBytes)
	for _, s := range segments {
		for done := uint64(0); done < s.Filesz; {
			n, err := p.memory.ReadAt(chunk[:min(chunkBytes, s.Filesz-done)], int64(s.Vaddr+done))
			if errors.Is(err, io.EOF) {
				return ErrGone
			}
			if !bytes.Equal(chunk[:n], zeros[:n]) {
				if _, err := f.WriteAt(chunk[:n], int64(s.Off+done)); err != nil {
					return err
				}
			}
			done += max(uint64(n), pageBytes)
		}
	}
	return nil
}

// threadNotes has a struct elf_prstatus for each thread. Their ids are those that the process's own memory has.
func (p *process) threadNotes() (notes []byte, failure error) {
	const idAt, registersAt = 32, 112
	code := newBinaries().code(p)
	p.eachThread(false, func(thread procDir, s *snapshot, err error) {
		if err != nil {
			failure = err
			return
		}
		status := make([]byte, registersAt+generalBytes+8)
		le.PutUint32(status[idAt:], uint32(thread.innerID()))
		if copy(status[registersAt:], s.general) == 0 {
			_, _ = s.frames(p.memory, code) // finds the frame pointer, if a debugger will need it
			for number, value := range s.regs {
				le.PutUint64(status[registersAt+8*generalPositions[number]:], value)
			}
		}
		if notes = appendNote(notes, elf.NT_PRSTATUS, status); s.float != nil {
			notes = appendNote(notes, elf.NT_FPREGSET, s.float)
		}
	})
	return notes, failure
}

// processNotes has the struct elf_prpsinfo, the auxiliary vector and the list of mapped files.
func (p *process) processNotes() []byte {
	const (
		idAt, nameAt, commandAt, infoBytes = 24, 40, 56, 136
		auxvNote, filesNote                = 6, 0x46494c45
	)
	info := make([]byte, infoBytes)
	le.PutUint32(info[idAt:], uint32(procDir(p.PID).innerID()))
	copy(info[nameAt:commandAt-1], p.name())
	copy(info[commandAt:infoBytes-1], strings.ReplaceAll(p.read("cmdline"), "\x00", " "))
	var paths []byte
	table := []uint64{0, pageBytes}
	for _, m := range p.mappings {
		if m.inode != 0 && !m.deleted {
			table[0]++
			table, paths = append(table, m.start, m.end, m.offset/pageBytes), append(paths, m.path+"\x00"...)
		}
	}
	files, _ := binary.Append(nil, le, table)
	notes := appendNote(nil, elf.NT_PRPSINFO, info)
	notes = appendNote(notes, auxvNote, []byte(p.read("auxv")))
	return appendNote(notes, filesNote, append(files, paths...))
}

func appendNote(notes []byte, kind elf.NType, content []byte) []byte {
	const owner = "CORE\x00"
	notes, _ = binary.Append(notes, le, []uint32{uint32(len(owner)), uint32(len(content)), uint32(kind)})
	for _, part := range [][]byte{[]byte(owner), content} {
		notes = append(append(notes, part...), make([]byte, -len(part)&3)...)
	}
	return notes
}
