package lines

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// A Verdict says what becomes of a line that has no newline yet.
type Verdict int

// The verdicts are saved at a restart, so their numbers are fixed.
const (
	Whole      Verdict = iota // it runs, or is refused, in its write
	Partial                   // it waits for its newline, fsync, a read or the last close
	Doubtful                  // like Partial, but a pause or another command ends it too
	Repeatable                // it runs in its write, and again if it goes on
)

// A Grammar knows the commands of a file.
type Grammar interface {
	// Judge looks at a line that is not blank. cut says that its writer is known to cut lines. An error refuses it.
	Judge(ctx context.Context, line string, cut bool) (Verdict, error)
	// Begins tells whether next, which starts with a word, is another command and not the rest of previous.
	Begins(previous, next string) bool
}

// A Spec describes a file that takes commands.
type Spec struct {
	Grammar Grammar
	// Run runs lines in order. The last may lack its newline.
	Run func(ctx context.Context, text []byte) error
	// Path is what errors call the file.
	Path string
	// MaxBytes bounds a write, and a line.
	MaxBytes int
	// BlockBytes divides the size of a write that is a full buffer of a copying program; 0 means 4096.
	BlockBytes int
	// UTF16 accepts a write in that encoding, if it starts with a byte order mark.
	UTF16 bool
	// NeedsNewline refuses a line that anything else would end.
	NeedsNewline bool
}

// A State describes the text after a descriptor's last newline.
type State struct {
	Line    []byte  `json:",omitempty"`
	Verdict Verdict `json:",omitempty"` // Whole: Line has run, or was refused
	Broken  bool    `json:",omitempty"` // words before the next newline are the rest of such a line
	Bytes   int     `json:",omitempty"` // how many writes of one byte have run in a row
	Cuts    bool    `json:",omitempty"` // the descriptor has continued a line before
}

// Waits tells whether a line has yet to run.
func (s State) Waits() bool { return s.Verdict == Partial || s.Verdict == Doubtful }

// AtStart tells whether the next write begins a line.
func (s State) AtStart() bool { return len(s.Line) == 0 && !s.Broken }

// Write runs the commands that data completes. After an error no line waits, unless the write is to be repeated.
func (f *Spec) Write(ctx context.Context, s State, data []byte) (State, error) {
	full := f.isFullBuffer(len(data))
	text, err := f.decode(s, data)
	if err != nil {
		return s.Refuse(data, true), err
	}

	// Decide whether the write goes on with the line before it.
	first, _, _ := bytes.Cut(text, []byte("\n"))
	continues := false
	switch {
	case s.AtStart():
	case f.beginsCommand(s, first):
		if s, err = f.End(ctx, s); err != nil {
			return s.Refuse(text, full), err
		}
	case s.Verdict != Whole:
		s.Cuts, continues = s.Cuts || !blank(first), len(first) == len(text)
		text = slices.Concat(s.Line, text)
	case !blank(first) || s.Bytes > 1:
		return s.Refuse(text, full || s.Broken || startsWithSpace(first)), f.errRest(s, first)
	case len(first) == len(text):
		s.Broken = true
		return s, nil
	}

	// Run the complete lines, and with them an unfinished one that does not wait.
	cut := full || continues || s.Cuts
	next := State{Line: bytes.Clone(lastLine(text)), Cuts: s.Cuts}
	if blank(next.Line) {
		next.Line = nil
	} else if next.Verdict, err = f.Grammar.Judge(ctx, string(strict.TrimBOM(next.Line)), cut); err == nil {
		if refusal := f.checkUnfinished(next); refusal != nil {
			return s.Refuse(text, true), refusal
		}
	}
	ready := text
	if next.Waits() || err != nil {
		ready = text[:len(text)-len(next.Line)]
	}
	if len(ready) > 0 {
		err = cmp.Or(f.Run(ctx, ready), err)
	}
	switch {
	case err == nil:
		if len(text) == 1 && !next.AtStart() {
			next.Bytes = s.Bytes + 1
		}
		return next, nil
	case isRepeated(ctx, err):
		if s.Waits() {
			s.Verdict, s.Broken = Partial, true // only the repeated write may complete it
		}
		return s, err
	}
	return s.Refuse(text, cut || next.Verdict == Partial), err
}

// isRepeated tells whether a write fails with EINTR or EAGAIN, after which programs send the same bytes again.
func isRepeated(ctx context.Context, err error) bool {
	kind := dc.KindOf(err)
	return kind == dc.Interrupted || kind == dc.Again ||
		ctx.Err() == context.Canceled && (kind == dc.Unavailable || kind == dc.Internal)
}

// End runs the line that waits, if there is one.
func (f *Spec) End(ctx context.Context, s State) (State, error) {
	if !s.Waits() {
		return s, nil
	}
	switch s.Verdict = Whole; {
	case s.Broken:
		return s, f.invalid("a write of the line %.64q was interrupted, so the line was not run", s.Line)
	case f.NeedsNewline:
		s.Broken = true
		return s, f.invalid("the line %.64q did not end in a newline, so it was not run", s.Line)
	}
	return s, f.Run(ctx, s.Line)
}

// isFullBuffer is also true for the first part of a write that the kernel has split.
func (f *Spec) isFullBuffer(size int) bool {
	return size%cmp.Or(f.BlockBytes, 4*dc.KiB) == 0 || size > dc.MiB-os.Getpagesize()
}

func (f *Spec) decode(s State, data []byte) (text []byte, err error) {
	switch text = data; {
	case len(data) > f.MaxBytes && f.NeedsNewline && len(lastLine(data)) > 0:
		return nil, f.checkUnfinished(State{})
	case len(data) > f.MaxBytes:
		err = dc.Errorf(dc.TooLarge, "", "",
			"%d bytes of commands exceed the limit of %d per write", len(data), f.MaxBytes)
	case f.UTF16 && s.Verdict == Partial:
		err = strict.CheckEncoding(data)
	case f.UTF16:
		text, err = strict.Text(data)
	}
	return text, dc.Wrap(err, "write", f.Path)
}

func (f *Spec) beginsCommand(s State, line []byte) bool {
	line = strict.TrimBOM(line)
	byChance := !s.Cuts && !f.NeedsNewline && f.isFullBuffer(len(s.Line)) // a whole command can have that size
	return !s.Broken && (s.Verdict != Partial || byChance) && len(line) > 0 && !startsWithSpace(line) &&
		f.Grammar.Begins(string(s.Line), string(line))
}

func (f *Spec) checkUnfinished(s State) error {
	switch {
	case len(s.Line) > f.MaxBytes:
		return dc.Errorf(dc.TooLarge, "write", f.Path, "a line exceeds the limit of %d bytes", f.MaxBytes)
	case f.NeedsNewline && !s.Waits():
		return f.invalid("the write did not end in a newline, so none of it was run; write whole lines, as echo does")
	}
	return nil
}

// Refuse returns the state after a write of text has failed. cut says that its last line is known to go on.
func (s State) Refuse(text []byte, cut bool) State {
	line := lastLine(text)
	if len(line) == 0 {
		return State{Cuts: s.Cuts}
	}
	return State{Line: bytes.Clone(line), Broken: cut || EndsInSpace(string(line)), Cuts: s.Cuts}
}

func (f *Spec) errRest(s State, rest []byte) error {
	return f.invalid("%.64q does not begin a command, and %.64q before it has already run or been refused as a whole "+
		"one; write each line with one call", rest, s.Line)
}

func (f *Spec) invalid(format string, args ...any) error {
	return dc.Errorf(dc.Invalid, "write", f.Path, format, args...)
}

// EndsInSpace tells whether a line ends between two words.
func EndsInSpace(line string) bool { return strings.TrimRight(line, " \t") != line }

func startsWithSpace(line []byte) bool { return len(bytes.TrimLeft(line, strict.Space)) < len(line) }

func blank(line []byte) bool { return len(bytes.Trim(strict.TrimBOM(line), strict.Space)) == 0 }

func lastLine(text []byte) []byte { return text[bytes.LastIndexByte(text, '\n')+1:] }
