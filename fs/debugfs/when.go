package debugfs

import (
	"context"
	"encoding/json"
	"strings"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/debug/when"
)

// A whenFile is the list of a job's breakpoints. A write adds lines, and a truncation removes all.
type whenFile struct {
	synth.File // for reading
	job        *job
}

func (j *job) whenFile() synth.Named {
	read := func(ctx context.Context) ([]byte, error) {
		lines, err := j.When.List(ctx, j.record.Id)
		return []byte(strings.Join(append(lines, ""), "\n")), err
	}
	file := synth.Value(j.key("when"), synth.ValueSpec{Attr: j.owned(0o600), Read: read})
	return synth.Named{Name: "when", Node: &whenFile{file, j}}
}

func (f *whenFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	saved, _, err := synth.Resumed[savedWhen](ctx)
	if err != nil {
		return nil, err
	}
	h := &whenHandle{job: f.job}
	if h.list, err = synth.OpenPart(ctx, f.File, saved.List); err != nil {
		return nil, err
	}
	if saved.Unterminated && saved.Lines == nil {
		saved.Lines = &synth.SavedLines{State: lines.State{Broken: true}}
	}
	spec := lines.Spec{Grammar: breakpointKinds, Run: h.add, MaxBytes: dc.MiB, UTF16: true}
	h.Lines = synth.NewLines(ctx, f.Key(), spec, saved.Lines)
	return h, nil
}

func (f *whenFile) Truncate(ctx context.Context, size int64, _ synth.Handle) error {
	if size != 0 {
		return dc.Errorf(dc.Invalid, "", "", "the list of breakpoints can only be truncated to 0 bytes")
	}
	return f.job.When.Clear(ctx, f.job.record.Id)
}

var breakpointKinds = lines.Verbs{
	{Name: "log", Usage: "REGEXP ..."},
	{Name: "trace", Usage: "FILTER ..."},
	{Name: "change", Usage: "PATH ..."},
	{Name: "exit"},
}

type whenHandle struct {
	*synth.Lines
	list synth.ValuePart
	job  *job
}

type savedWhen struct {
	List         json.RawMessage
	Unterminated bool              `json:",omitempty"` // makes releases up to 0.14 refuse the rest of a line
	Lines        *synth.SavedLines `json:",omitempty"`
}

func (h *whenHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	list, err := h.list.Suspend(ctx)
	if err != nil {
		return nil, err
	}
	written := h.Save()
	return handover.Marshal(savedWhen{list, !written.State.AtStart(), written})
}

func (h *whenHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.Sync(ctx); err != nil {
		return 0, err
	}
	return h.list.Read(ctx, dst, off)
}

func (h *whenHandle) add(ctx context.Context, text []byte) error {
	breakpoints, err := when.Lines(text)
	if err != nil {
		return err
	}
	return h.job.When.Add(ctx, h.job.record.Id, breakpoints)
}
