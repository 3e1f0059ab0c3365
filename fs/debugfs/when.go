package debugfs

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"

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
	h.unterminated.Store(saved.Unterminated)
	h.list, err = synth.OpenPart(ctx, f.File, saved.List)
	return h, err
}

func (f *whenFile) Truncate(ctx context.Context, size int64, _ synth.Handle) error {
	if size != 0 {
		return dc.Errorf(dc.Invalid, "", "", "the list of breakpoints can only be truncated to 0 bytes")
	}
	return f.job.When.Clear(ctx, f.job.record.Id)
}

type whenHandle struct {
	list         synth.ValuePart
	job          *job
	unterminated atomic.Bool // the last write did not end in a newline
}

type savedWhen struct {
	List         json.RawMessage
	Unterminated bool `json:",omitempty"`
}

func (h *whenHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	list, err := h.list.Suspend(ctx)
	if err != nil {
		return nil, err
	}
	return handover.Marshal(savedWhen{list, h.unterminated.Load()})
}

func (h *whenHandle) Release() {}

func (h *whenHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	return h.list.Read(ctx, dst, off)
}

func (h *whenHandle) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	if rest, _, _ := bytes.Cut(data, []byte("\n")); h.unterminated.Load() && len(bytes.TrimSpace(rest)) > 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "this write continues a line that is set already; write whole lines")
	}
	lines, err := when.Lines(data)
	if err == nil {
		err = h.job.When.Add(ctx, h.job.record.Id, lines)
	}
	if err != nil {
		return 0, err
	}
	h.unterminated.Store(len(lines) > 0 && !bytes.HasSuffix(data, []byte("\n")))
	return len(data), nil
}
