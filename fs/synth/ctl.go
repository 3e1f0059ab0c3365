package synth

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"missingos/fs/internal/lines"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/strict"
)

// A Command is one verb of a [Ctl] file.
type Command struct {
	Name  string // the first word of the line
	Usage string // the words after it, for the message about a wrong one: "KEY=VALUE ..."
	// Do takes effect (replicated, durable) before it returns. args are the words after the name. For wrong arguments
	// return dc.Invalid.
	Do func(ctx context.Context, args []string) error
	// Quoted keeps white space between double quotes in its word. Do gets the word as written, with the quotes.
	Quoted bool
	// Unaudited is for a command that is ordinary work of programs, or whose words are the content of a file.
	Unaudited bool
	// CheckBare is for a name that is a command by itself, and also the beginning of others. Written without a newline,
	// it then waits briefly for more. CheckBare changes nothing, and returns the error that Do would without arguments.
	CheckBare func(ctx context.Context) error
}

// CtlSpec describes a [Ctl] file.
type CtlSpec struct {
	Path     string // what errors call the file; "": by its key
	Attr     Attr   // owner, times and permission bits (0: 0666)
	Commands []Command
	// Unbuilt are commands that people will look for here, and that are refused as not built yet rather than as unknown.
	Unbuilt []string
	// Settings gives what reading shows, in the form that can be written back; nil shows the commands as comments.
	Settings func(ctx context.Context) ([]byte, error)
	// WholeLines is for commands of which a part is another command, and harmful. Only a newline ends them. A write
	// whose end would otherwise end a command is refused whole, and so is the rest of its line.
	WholeLines bool
	// AdminPath is the file's path below /dc if its commands need admin on that. Whoever has admin sees the file as
	// their own, because the kernel would let only its owner write it.
	AdminPath string
	// Long names the commands that may take any time, separated by spaces. Their ctx has no deadline, and ends when a
	// signal asks the caller to stop, or at a restart. It must then be safe for the next daemon to run them again.
	Long string
	// Locate finds the path below /dc for the audit, of a file whose path the mount does not know; "" if that fails.
	Locate func(ctx context.Context) string
}

// Ctl is a control file with one command a line, in effect when the write that ends it returns (see [Lines]). The first
// error fails the write, and the lines after it are not looked at. Empty lines and lines that begin with # mean nothing.
func Ctl(key string, s CtlSpec) File {
	if s.Attr.Mode == 0 {
		s.Attr.Mode = 0o666
	}
	f := &ctlFile{s: s}
	read := s.Settings
	if read == nil {
		read = func(context.Context) ([]byte, error) { return f.usage(), nil }
	}
	f.valueFile = valueFile{key: key, s: ValueSpec{Attr: s.Attr, Read: read}}
	return f
}

type ctlFile struct {
	valueFile
	s CtlSpec
}

func (f *ctlFile) Attr(ctx context.Context) (Attr, error) {
	a, err := f.valueFile.Attr(ctx)
	if p, _ := dc.PrincipalOf(ctx); f.s.AdminPath != "" && p.UID != 0 && administers(ctx, p, f.s.AdminPath) {
		a.UID = p.UID
	}
	return a, err
}

// Parallel keeps the kernel from mixing up the owners that two users see.
func (f *ctlFile) Parallel() bool { return f.s.AdminPath != "" }

func (f *ctlFile) Open(ctx context.Context, _ uint32) (Handle, error) {
	h := &ctlHandle{valueHandle: valueHandle{f: &f.valueFile}, ctl: f}
	saved, _, err := Resumed[savedCtl](ctx)
	h.restore(saved.savedValue)
	if saved.Cut && saved.Lines == nil {
		saved.Lines = &SavedLines{State: lines.State{Broken: true}}
	}
	verbs := make(lines.Verbs, len(f.s.Commands))
	for i, c := range f.s.Commands {
		verbs[i] = lines.Verb{Name: c.Name, Usage: c.Usage, CheckBare: c.CheckBare}
	}
	const ddBlockBytes = 512
	h.Lines = NewLines(ctx, f.key, lines.Spec{
		Grammar: verbs, Run: h.runLines, Path: f.s.Path, MaxBytes: dc.MaxCtlBytes, BlockBytes: ddBlockBytes,
		UTF16: true, NeedsNewline: f.s.WholeLines,
	}, saved.Lines)
	return h, err
}

// path is what errors call the file.
func (f *ctlFile) path(ctx context.Context) string { return cmp.Or(f.s.Path, PathOf(ctx, f.key)) }

type ctlHandle struct {
	valueHandle
	*Lines
	ctl *ctlFile
}

type savedCtl struct {
	savedValue
	Cut   bool        `json:",omitempty"` // makes releases up to 0.14 refuse the rest of a line
	Lines *SavedLines `json:",omitempty"`
}

func (h *ctlHandle) Suspend(context.Context) (json.RawMessage, error) {
	written := h.Save()
	return handover.Marshal(savedCtl{h.save(), !h.Idle(), written})
}

func (h *ctlHandle) CrashState() (json.RawMessage, bool) { return crashedState, h.Idle() }

// mayTakeLong tells whether a write may complete a command of CtlSpec.Long.
func (h *ctlHandle) mayTakeLong(data []byte) bool {
	return slices.ContainsFunc(strings.Fields(h.ctl.s.Long), func(name string) bool {
		return !h.Idle() || bytes.Contains(data, []byte(name))
	})
}

func (h *ctlHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.Sync(ctx); err != nil {
		return 0, err
	}
	return h.valueHandle.Read(ctx, dst, off)
}

func (h *ctlHandle) Write(ctx context.Context, data []byte, off int64) (int, error) {
	defer beginChange(ctx)()
	return h.Lines.Write(ctx, data, off)
}

func (h *ctlHandle) Release() {
	h.Lines.Release()
	h.valueHandle.Release()
}

func (h *ctlHandle) runLines(ctx context.Context, text []byte) error {
	all := strings.Split(strings.TrimSuffix(string(strict.TrimBOM(text)), "\n"), "\n")
	for i, line := range all {
		if err := h.ctl.run(ctx, line); err != nil {
			if i > 0 && Stopping(ctx) && ctx.Err() == context.Canceled { // after EINTR, all lines would run again
				err = dc.Errorf(dc.Busy, "", "", "the node's daemon is stopping; write this line and the rest again")
			}
			path := h.ctl.path(ctx)
			if len(all) > 1 {
				path = fmt.Sprintf("%s line %d", path, i+1)
			}
			return dc.Wrap(err, "ctl", path)
		}
	}
	h.mu.Lock()
	h.loaded = false
	h.mu.Unlock()
	return nil
}

func (f *ctlFile) run(ctx context.Context, line string) error {
	words := strict.Fields(line)
	if len(words) == 0 || strings.HasPrefix(words[0], "#") {
		return nil
	}
	for _, c := range f.s.Commands {
		if c.Name != words[0] {
			continue
		}
		if c.Quoted {
			words = quotedFields(line)
		}
		err := f.do(ctx, c, words[1:])
		if !c.Unaudited {
			f.audit(ctx, words, err)
		}
		if err != nil && dc.KindOf(err) == dc.Invalid && c.Usage != "" {
			return dc.Errorf(dc.Invalid, c.Name, "", "%w (usage: %s %s)", err, c.Name, c.Usage)
		}
		return err
	}
	names := make([]string, len(f.s.Commands))
	for i, c := range f.s.Commands {
		names[i] = c.Name
	}
	if slices.Contains(f.s.Unbuilt, words[0]) {
		return dc.Errorf(dc.Unsupported, "", "", "%s is not implemented, and nothing was changed; use one of: %s",
			words[0], strings.Join(names, ", "))
	}
	return dc.Errorf(dc.Invalid, "", "", "there is no command %q here; use one of: %s",
		words[0], strings.Join(names, ", "))
}

// do gives an ordinary command a deadline if it shares its write with a long one.
func (f *ctlFile) do(ctx context.Context, c Command, args []string) error {
	long := slices.Contains(strings.Fields(f.s.Long), c.Name)
	if long {
		defer beginLongChange(ctx)()
	}
	if _, bounded := ctx.Deadline(); bounded || long {
		return c.Do(ctx, args)
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	return c.Do(ctx, args)
}

// quotedFields splits a line at white space that is not inside a Go string.
func quotedFields(line string) (words []string) {
	for start, i := 0, 0; i <= len(line); i++ {
		if i == len(line) || strings.Contains(strict.Space, line[i:i+1]) {
			if i > start {
				words = append(words, line[start:i])
			}
			start = i + 1
		} else if line[i] == '"' {
			quoted, _ := strconv.QuotedPrefix(line[i:]) // empty if the quote is not closed, which Do reports
			i += max(len(quoted)-1, 0)
		}
	}
	return words
}

// usage lists the commands, as comments so that it can be written back.
func (f *ctlFile) usage() []byte {
	var b strings.Builder
	for _, c := range f.s.Commands {
		b.WriteString("# " + strings.TrimSpace(c.Name+" "+c.Usage) + "\n")
	}
	return []byte(b.String())
}
