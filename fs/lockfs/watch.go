package lockfs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// watchFile is a clone file: an optional request, then a stream of changes.
func watchFile(s Store, k, dir string) synth.File {
	return synth.Clone(k, synth.CloneSpec{
		Usage: watchUsage, Empty: true, AsOpener: true, Question: true, Max: dc.MaxCtlBytes,
		Validate: func(_ context.Context, request []byte) error { _, err := parseWatch(dir, string(request)); return err },
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := parseWatch(dir, string(request))
			if err != nil {
				return nil, err
			}
			return follow(ctx, s, r)
		},
	})
}

// eventsFile is the stream of what changes in one directory, from now on.
func eventsFile(s Store, k, dir string) synth.File {
	return synth.Stream(k, synth.StreamSpec{Open: func(ctx context.Context, _ uint32) (synth.Source, error) {
		return follow(synth.WithGroups(ctx), s, watchRequest{LockWatch: client.LockWatch{Path: dir}})
	}})
}

// follow is the stream of what a request asks for.
func follow(ctx context.Context, s Store, r watchRequest) (synth.Source, error) {
	next, _, err := synth.Resumed[dc.Revision](ctx)
	if err != nil {
		return nil, err
	}
	r.From = cmp.Or(next, r.From)
	position := func() (json.RawMessage, error) {
		if r.From == 0 {
			return nil, errors.New("the watch had not begun")
		}
		return json.Marshal(uint64(r.From))
	}
	return synth.ResumablePipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
		return s.Watch(ctx, r.LockWatch, func(rev client.LockRevision) error {
			var out []byte
			if rev.Compacted != 0 {
				rev.Revision = rev.Compacted
				return emit(r.line(out, rev, client.LockEvent{Kind: "compacted"}))
			}
			if r.From = rev.Revision + 1; len(rev.Events) == 0 && r.progress {
				out = r.line(out, rev, client.LockEvent{Kind: "progress"})
			}
			for _, ev := range rev.Events {
				out = r.line(out, rev, ev)
			}
			if len(out) == 0 {
				return nil
			}
			return emit(out)
		})
	}, position), nil
}

func (r watchRequest) line(out []byte, rev client.LockRevision, ev client.LockEvent) []byte {
	if r.text {
		return textLine(out, rev, ev)
	}
	return jsonLine(out, rev, ev)
}

// An event in JSON; the order of the fields is that of the lines.
type eventJSON struct {
	Rev     dc.Revision `json:"revision"`
	Op      string      `json:"op"`
	Path    *string     `json:"path,omitempty"`
	Version dc.Revision `json:"version,omitempty"`
	Value   *string     `json:"value,omitempty"`
	Base64  []byte      `json:"value64,omitempty"`
	Mode    string      `json:"mode,omitempty"`
	Fence   dc.Revision `json:"fence,omitempty"`
	Node    string      `json:"node,omitempty"`
	PID     uint32      `json:"pid,omitempty"`
	Command string      `json:"command,omitempty"`
	Lost    bool        `json:"lost,omitempty"`
	Before  *beforeJSON `json:"before,omitempty"`
	Time    string      `json:"time,omitempty"`
}

// beforeJSON is what a file was before an event.
type beforeJSON struct {
	Absent  bool        `json:"absent,omitempty"`
	Dir     bool        `json:"dir,omitempty"`
	Version dc.Revision `json:"version,omitempty"`
	Value   *string     `json:"value,omitempty"`
	Base64  []byte      `json:"value64,omitempty"`
}

func before(f *client.LockFile) *beforeJSON {
	if f == nil {
		return nil
	}
	b := &beforeJSON{Absent: f.Absent, Dir: f.Dir, Version: f.Version}
	if !f.Absent && !f.Dir {
		b.Value, b.Base64 = textOrBytes(f.Value)
	}
	return b
}

// aboutFiles tells whether an event is one of the store's, rather than of the stream's.
func aboutFiles(kind string) bool { return kind != "progress" && kind != "compacted" }

func jsonLine(out []byte, rev client.LockRevision, ev client.LockEvent) []byte {
	e := eventJSON{Rev: rev.Revision, Op: ev.Kind, Lost: ev.Lost, Before: before(ev.Before)}
	if aboutFiles(ev.Kind) {
		e.Path, e.Time = &ev.Path, rev.Time.UTC().Format(time.RFC3339Nano)
	}
	switch ev.Kind {
	case "put":
		e.Version = ev.File.Version
		e.Value, e.Base64 = textOrBytes(ev.File.Value)
	case "mkdir", "attr":
		e.Version, e.Mode = ev.File.Version, fmt.Sprintf("%04o", ev.File.Mode)
	case "lock", "unlock":
		e.Mode, e.Fence, e.Node, e.PID, e.Command = "shared", ev.Hold.Fence, ev.Hold.Node.String(), ev.Hold.PID, ev.Hold.Command
		if ev.Hold.Exclusive {
			e.Mode = "exclusive"
		}
	}
	b, err := json.Marshal(e)
	if err != nil {
		panic("lockfs: " + err.Error()) // strings, numbers and bytes only
	}
	return append(append(out, b...), '\n')
}

// textOrBytes gives a value as a JSON string if it is text, else as bytes for base64.
func textOrBytes(value []byte) (*string, []byte) {
	if utf8.Valid(value) {
		s := string(value)
		return &s, nil
	}
	return nil, value
}

// textLine is `REV OP PATH` and then words of the form key=value; text values are quoted as in Go and C.
func textLine(out []byte, rev client.LockRevision, ev client.LockEvent) []byte {
	out = fmt.Appendf(out, "%d %s", rev.Revision, ev.Kind)
	if aboutFiles(ev.Kind) {
		out = fmt.Appendf(out, " %s", strings.NewReplacer(" ", "%20", "\n", "%0A", "\t", "%09").Replace("/"+ev.Path))
	}
	switch ev.Kind {
	case "put":
		out = fmt.Appendf(out, " version=%d value=%s", ev.File.Version, strconv.QuoteToASCII(string(ev.File.Value)))
	case "lock", "unlock":
		mode := "shared"
		if ev.Hold.Exclusive {
			mode = "exclusive"
		}
		out = fmt.Appendf(out, " mode=%s fence=%d node=%s pid=%d command=%s", mode, ev.Hold.Fence, ev.Hold.Node, ev.Hold.PID, strconv.QuoteToASCII(ev.Hold.Command))
		if ev.Lost {
			out = append(out, " lost"...)
		}
	}
	return append(out, '\n')
}
