package tracefs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/span"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/units"
	"missingos/srv/trace"
)

const (
	key        = "trace"
	jsonSuffix = ".json"
)

// New returns the directory. mount is where this node's tree is mounted, which a path in a filter may start with.
func New(s *trace.Service, mount string) synth.Dir {
	return synth.Static(key,
		synth.Named{Name: "live", Node: &liveFile{s: s, mount: mount}},
		synth.Named{Name: "slow", Node: slowFile(s, "slow", false)},
		synth.Named{Name: "slow.json", Node: slowFile(s, "slow.json", true)},
		synth.Named{Name: "id", Node: idDir(s)},
		synth.Named{Name: "job", Node: jobsDir(s)},
		synth.Named{Name: ".dc", Hidden: true, Node: synth.Static(key+"/.dc",
			synth.Named{Name: "ctl", Node: ctlFile(s)},
			synth.Named{Name: "slow", Node: slowQuery(s, mount)},
		)},
	)
}

func slowFile(s *trace.Service, name string, asJSON bool) synth.Node {
	return &report{key + "/" + name, func(ctx context.Context) ([]byte, error) {
		return listSlow(ctx, s, trace.Filter{JSON: asJSON})
	}}
}

func slowQuery(s *trace.Service, mount string) synth.Node {
	return synth.Clone(key+"/.dc/slow", synth.CloneSpec{
		Empty: true, Ends: true, Question: true, Max: trace.MaxFilterBytes,
		Screen: func(_ context.Context, lines []byte) error {
			_, err := trace.ParseFilter(lines, mount)
			return strict.OnlyFinal(err)
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			f, err := trace.ParseFilter(request, mount)
			if err != nil {
				return nil, err
			}
			if f.Children || f.Others {
				return nil, dc.Errorf(dc.Invalid, "filter", "", "the words children and others are only for live")
			}
			lines, err := listSlow(ctx, s, f)
			return synth.Bytes(lines), err
		},
	})
}

func listSlow(ctx context.Context, s *trace.Service, f trace.Filter) (lines []byte, err error) {
	ops, silent, err := s.Slow(ctx, f)
	for _, op := range ops {
		if f.JSON {
			lines = op.AppendJSON(lines)
		} else {
			lines = op.AppendLine(lines)
		}
	}
	if len(silent) > 0 {
		lines = trace.SilentNote(silent).Append(lines, f.JSON)
	}
	return lines, err
}

func idDir(s *trace.Service) synth.Node {
	return &unlisted{key + "/id", func(key, name string) synth.Node {
		id := strings.TrimSuffix(name, jsonSuffix)
		if _, ok := span.ParseID(id); !ok {
			return nil
		}
		return traceFile(key, func(ctx context.Context) (*trace.Trace, error) { return s.Trace(ctx, id) })
	}}
}

func jobsDir(s *trace.Service) synth.Node {
	return &unlisted{key + "/job", func(key, job string) synth.Node {
		return &unlisted{key, func(key, name string) synth.Node {
			task, err := strconv.ParseUint(strings.TrimSuffix(name, jsonSuffix), 10, 32)
			if err != nil {
				return nil
			}
			return traceFile(key, func(ctx context.Context) (*trace.Trace, error) {
				return s.TaskTrace(ctx, job, uint32(task))
			})
		}}
	}}
}

func traceFile(key string, read func(context.Context) (*trace.Trace, error)) synth.Node {
	return &report{key, func(ctx context.Context) ([]byte, error) {
		t, err := read(ctx)
		switch {
		case err != nil:
			return nil, err
		case strings.HasSuffix(key, jsonSuffix):
			return t.AppendJSON(nil), nil
		}
		return t.AppendText(nil), nil
	}}
}

func ctlFile(s *trace.Service) synth.Node {
	word := func(name string, do func(context.Context) error) synth.Command {
		return synth.Command{Name: name, Unaudited: name == "end", Do: func(ctx context.Context, args []string) error {
			if len(args) > 0 {
				return dc.Errorf(dc.Invalid, "", "", "%s takes no arguments", name)
			}
			return do(ctx)
		}}
	}
	return synth.Ctl(key+"/.dc/ctl", synth.CtlSpec{
		Commands: []synth.Command{
			word("on", func(ctx context.Context) error { return s.SetOn(ctx, true) }),
			word("off", func(ctx context.Context) error { return s.SetOn(ctx, false) }),
			word("end", s.EndChildren),
			{Name: "slow", Usage: "DURATION", Do: func(ctx context.Context, args []string) error {
				slow, err := units.ParseDuration(strings.Join(args, " "))
				if err != nil || slow <= 0 {
					return dc.Errorf(dc.Invalid, "", "", "slow needs one positive duration, such as 100ms")
				}
				return s.SetSlow(ctx, slow)
			}},
		},
		Settings: func(context.Context) ([]byte, error) {
			on, slow := s.Recording()
			state := "off"
			if on {
				state = "on"
			}
			return fmt.Appendf(nil, "%s\nslow %s\n", state, slow), nil
		},
	})
}

// unlisted is a directory whose children are found only by name. child returns nil for a name that cannot be one.
type unlisted struct {
	key   string
	child func(key, name string) synth.Node
}

func (d *unlisted) Key() string { return d.key }

func (d *unlisted) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o555}, nil
}

func (d *unlisted) Lookup(_ context.Context, name string) (synth.Node, error) {
	if n := d.child(d.key+"/"+name, name); n != nil {
		return n, nil
	}
	return nil, dc.Errorf(dc.NotFound, "lookup", d.key+"/"+name, "")
}

func (d *unlisted) List(context.Context, string, int) ([]synth.DirEntry, error) { return nil, nil }

// A report is a read-only file whose content is made for whoever opens it.
type report struct {
	key  string
	make func(context.Context) ([]byte, error)
}

func (r *report) Key() string { return r.key }

func (r *report) Attr(context.Context) (synth.Attr, error) { return synth.Attr{Mode: 0o444}, nil }

func (r *report) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if flags&unix.O_ACCMODE != unix.O_RDONLY {
		return nil, dc.Errorf(dc.Denied, "open", r.key, "the file is read-only")
	}
	h, resumed, err := synth.Resumed[reportHandle](ctx)
	if err == nil && !resumed {
		h.Content, err = r.make(ctx)
	}
	return h, err
}

type reportHandle struct{ Content []byte }

func (h reportHandle) Suspend(context.Context) (json.RawMessage, error) { return handover.Marshal(h) }

func (h reportHandle) Read(_ context.Context, dst []byte, off int64) (int, error) {
	n, err := bytes.NewReader(h.Content).ReadAt(dst, off)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

func (reportHandle) Release() {}
