package mapreduce

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/magic"
	"missingos/srv/dc/pathname"
)

// The input is one stream, as from `zcat -f`. The plan is two files: inputsFile has a line for each file that is not
// empty, and cutsFile has the cuts at the beginning, between the splits and at the end.
const (
	inputFormat = "%d %d %q\n" // size, inode and name
	cutBytes    = 16
)

// A cut is a position in the stream. A split ends with the first newline at or after its cut. The mappers on both
// sides look for that newline, so the plan does not read the input.
type cut struct {
	Line   int64 // the offset of the file's line in inputsFile
	Offset int64 // in the file; 0 or unpackedEnd if that is compressed
}

// unpackFile is part of the plan if mappers unpack bzip2 and xz. Those of release 0.12 cannot, and all must agree.
const unpackFile = "unpack"

// unpackedEnd is the offset of the last byte of a compressed file's text. Mappers of release 0.12 do not know it.
const unpackedEnd = -1

type planner struct {
	*Job
	inputs io.Writer
	cuts   []cut
	where  locator

	last           input
	lastLine, line int64 // offsets in inputs
	filled         int64 // bytes in the split that is open
	files, bytes   int64
}

// plan creates the scratch directory. No other task has begun, so it discards what an earlier attempt has left.
func (t *task) plan() error {
	if _, err := os.Lstat(t.local(t.Output)); err == nil {
		return t.outputExists()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.RemoveAll(t.local(t.Scratch)); err != nil {
		return err
	}
	if err := os.Mkdir(t.local(t.Scratch), 0o700); err != nil {
		return fmt.Errorf("output %s: cannot write to %s: %w", t.Output, pathname.Dir(t.Output), errors.Unwrap(err))
	}
	if err := t.holdScratch(); err != nil {
		return err
	}
	if err := os.Mkdir(t.scratch(outputDir), 0o777); err != nil {
		return err
	}
	if t.unpackAll = t.Format013 && !t.KeepPacked && !t.mapperUnpacks(); t.unpackAll {
		if err := writeSynced(t.scratch(unpackFile), func(io.Writer) error { return nil }); err != nil {
			return err
		}
	}
	p := &planner{Job: &t.Job, cuts: []cut{{}}}
	if err := writeSynced(t.scratch(inputsFile), func(w io.Writer) error {
		p.inputs = w
		return t.eachInput(p.add)
	}); err != nil {
		return err
	}
	if err := p.cut(cut{Line: p.line}); err != nil {
		return err
	}
	if err := writeSynced(t.scratch(cutsFile), func(w io.Writer) error {
		return binary.Write(w, binary.LittleEndian, p.cuts)
	}); err != nil {
		return err
	}
	_, err := t.stdout.Write(p.report())
	return err
}

// add begins a new split unless the file fits into the open one, and cuts a large file into equal pieces.
func (p *planner) add(in input) error {
	if p.files++; in.size == 0 {
		return nil
	}
	if p.filled > 0 && p.filled+in.size > p.SplitBytes {
		if err := p.cutAfterLast(); err != nil {
			return err
		}
	}
	pieces := (in.size + p.SplitBytes - 1) / p.SplitBytes
	if pieces > 1 {
		if whole, err := p.isCompressed(in); err != nil {
			return err
		} else if whole {
			pieces = 1
		}
	}
	for from, size := int64(0), (in.size+pieces-1)/pieces; from < in.size; from += size {
		if from > 0 {
			if err := p.cut(cut{p.line, from - 1}); err != nil {
				return err
			}
		}
		to := min(from+size, in.size)
		p.filled += to - from
		p.where.add(p.local(in.name), from, to)
	}
	n, err := fmt.Fprintf(p.inputs, inputFormat, in.size, in.inode, in.name)
	p.last, p.lastLine, p.line, p.bytes = in, p.line, p.line+int64(n), p.bytes+in.size
	return err
}

// cutAfterLast cuts before the last byte of the previous file, which is usually a newline. While nodes may run
// release 0.12, a split that ends with a compressed file also takes the first line of the next file.
func (p *planner) cutAfterLast() error {
	compressed, err := p.isCompressed(p.last)
	if err != nil {
		return err
	}
	if compressed && p.Format013 {
		return p.cut(cut{p.lastLine, unpackedEnd})
	} else if compressed {
		return p.cut(cut{Line: p.line})
	}
	return p.cut(cut{p.lastLine, p.last.size - 1})
}

func (p *planner) cut(at cut) error {
	if len(p.cuts) > maxSplits {
		return permanentf("the input has more than %d splits (MaxSplits); choose a larger split", maxSplits)
	}
	p.cuts, p.filled = append(p.cuts, at), 0
	p.where.endSplit()
	return nil
}

func (p *planner) isCompressed(in input) (bool, error) {
	f, err := p.openInput(in)
	if err != nil {
		return false, inputError(in.name, err)
	}
	defer f.Close()
	head := make([]byte, min(magic.Bytes, in.size))
	if _, err := io.ReadFull(f, head); err != nil {
		return false, inputError(in.name, err)
	}
	return p.formatOf(head) != magic.None, nil
}

// report is the output of task 0, for the job's log and for [ParseReport].
func (p *planner) report() (text []byte) {
	for n, nodes := range p.where.near {
		if len(nodes) > 0 {
			text = fmt.Appendf(text, "split %d is on %s\n", n, strings.Join(nodes, ","))
		}
	}
	return fmt.Appendf(text, "planned %d splits of %d files with %d bytes\n", len(p.cuts)-1, p.files, p.bytes)
}

// ParseReport reads the output of task 0. It returns the number of splits, which is 0 if the text is incomplete, and
// for the first splits the nodes that store them.
func ParseReport(text string) (splits uint32, near [][]uint64) {
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 5 {
			continue
		}
		switch n, err := strconv.ParseUint(words[1], 10, 32); {
		case err != nil:
		case words[0] == "planned":
			splits = uint32(n)
		case words[0] == "split" && n < maxLocatedSplits:
			near = append(near, make([][]uint64, max(0, int(n)+1-len(near)))...)
			for name := range strings.SplitSeq(words[4], ",") {
				if id, err := dc.ParseNodeID(name); err == nil && len(near[n]) < maxSplitNodes {
					near[n] = append(near[n], uint64(id))
				}
			}
		}
	}
	return splits, near
}
