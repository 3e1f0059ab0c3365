package svcfs

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"sync"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/work"
)

// A Registry has the services that programs have registered.
type Registry interface {
	// Register adds a port of this node to a service until end is called.
	Register(ctx context.Context, name string, port uint32) (end func(), err error)
	Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error)
	Names(ctx context.Context, after string, limit int) ([]string, error)
}

const (
	registerKey   = "svc/.dc/register"
	registerUsage = "# write NAME PORT, and keep this file open\n"
)

// registerFile is .dc/register. What is written to a descriptor is registered until that is closed.
type registerFile struct{ registry Registry }

func (registerFile) Key() string { return registerKey }

func (registerFile) Attr(context.Context) (synth.Attr, error) { return synth.Attr{Mode: 0o666}, nil }

func (f registerFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	h := &registerHandle{registry: f.registry}
	saved, _, err := synth.Resumed[[]savedRegistration](ctx)
	if err != nil {
		return nil, err
	}
	var written *synth.SavedLines
	for _, r := range saved {
		if r.Unfinished != nil {
			written = r.Unfinished
			continue
		}
		var end func()
		if registry, ok := f.registry.(claimer); ok {
			end = registry.Claim(r.UID, r.Name, r.Port)
		}
		if end == nil {
			endAll(h.ends)
			return nil, dc.Errorf(dc.Stale, "", "", "the registration of %s has ended", r.Name)
		}
		h.ends, h.lines = append(h.ends, end), append(h.lines, r)
	}
	spec := lines.Spec{Grammar: registerGrammar{}, Run: h.register, MaxBytes: dc.MiB, UTF16: true}
	h.Lines = synth.NewLines(ctx, registerKey, spec, written)
	return h, nil
}

// A claimer is a Registry whose registrations outlive a planned restart.
type claimer interface {
	Claim(uid uint32, name string, port uint32) (end func())
}

type savedRegistration struct {
	UID  uint32
	Name string
	Port uint32
	// Unfinished is set in a last entry that is no registration yet.
	Unfinished *synth.SavedLines `json:",omitempty"`
}

type registerHandle struct {
	*synth.Lines
	registry Registry

	mu    sync.Mutex
	ends  []func()
	lines []savedRegistration
}

// Suspend implements synth.Suspender.
func (h *registerHandle) Suspend(context.Context) (json.RawMessage, error) {
	if written := h.Save(); written.State.Waits() || written.Failed != nil {
		return handover.Marshal(append(slices.Clip(h.lines), savedRegistration{Unfinished: written}))
	}
	return handover.Marshal(h.lines)
}

// Reopenable implements synth.Reopenable. A crash ends the registrations, and their descriptor must say so.
func (h *registerHandle) Reopenable() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.lines) == 0 && h.Idle()
}

func (h *registerHandle) Read(_ context.Context, dst []byte, off int64) (int, error) {
	return copy(dst, registerUsage[min(off, int64(len(registerUsage))):]), nil
}

// register registers all lines of data, or none.
func (h *registerHandle) register(ctx context.Context, data []byte) error {
	lines, err := parseRegistrations(data)
	by, _ := dc.PrincipalOf(ctx)
	var ends []func()
	var added []savedRegistration
	for ; err == nil && len(lines) > 0; lines = lines[1:] {
		var end func()
		if err = synth.Granted(ctx, "svc/"+lines[0].name); err != nil {
			break
		}
		if end, err = h.registry.Register(ctx, lines[0].name, lines[0].port); err == nil {
			ends = append(ends, end)
			added = append(added, savedRegistration{UID: by.UID, Name: lines[0].name, Port: lines[0].port})
		}
	}
	if err != nil {
		endAll(ends)
		return dc.Wrap(err, "register", synth.PathOf(ctx, registerKey))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ends, h.lines = append(h.ends, ends...), append(h.lines, added...)
	return nil
}

func (h *registerHandle) Release() {
	h.Lines.Release()
	endAll(h.ends)
}

func endAll(ends []func()) {
	for _, end := range ends {
		end()
	}
}

// registerGrammar lets a pause end a line that has come in pieces, because its descriptor stays open.
type registerGrammar struct{}

func (registerGrammar) Judge(ctx context.Context, line string, cut bool) (lines.Verdict, error) {
	switch words := strict.Fields(line); {
	case words[0][0] == '#' && !lines.EndsInSpace(line):
		return lines.Doubtful, nil
	case len(words) == 1 && !cut && !lines.EndsInSpace(line) && lines.IgnoresClose(ctx):
		return lines.Whole, nil
	case words[0][0] == '#', len(words) == 1:
		return lines.Partial, nil
	case cut:
		return lines.Doubtful, nil
	}
	return lines.Whole, nil
}

func (registerGrammar) Begins(_, next string) bool {
	return len(strict.Fields(next)) > 1 || next[0] == '#'
}

type registration struct {
	name string
	port uint32
}

// parseRegistrations reads lines of NAME PORT. Empty lines and lines that begin with # mean nothing.
func parseRegistrations(data []byte) (list []registration, err error) {
	text, err := strict.Text(data)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		words := strict.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		port, err := strconv.ParseUint(words[len(words)-1], 10, 16)
		if len(words) != 2 || err != nil || port == 0 {
			return nil, dc.Errorf(dc.Invalid, "", "",
				"line %d: %.80q is not NAME PORT, with a port from 1 to 65535", i+1, line)
		}
		list = append(list, registration{words[0], uint32(port)})
	}
	return list, nil
}
