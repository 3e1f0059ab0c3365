package svcfs

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"sync"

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
	for _, r := range saved {
		var end func()
		if registry, ok := f.registry.(claimer); ok {
			end = registry.Claim(r.UID, r.Name, r.Port)
		}
		if end == nil {
			h.Release()
			return nil, dc.Errorf(dc.Stale, "", "", "the registration of %s has ended", r.Name)
		}
		h.ends, h.lines = append(h.ends, end), append(h.lines, r)
	}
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
}

type registerHandle struct {
	registry Registry

	mu    sync.Mutex
	ends  []func()
	lines []savedRegistration
}

// Suspend implements synth.Suspender.
func (h *registerHandle) Suspend(context.Context) (json.RawMessage, error) {
	return handover.Marshal(h.lines)
}

// Reopenable implements synth.Reopenable. A crash ends the registrations, and their descriptor must say so.
func (h *registerHandle) Reopenable() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.lines) == 0
}

func (h *registerHandle) Read(_ context.Context, dst []byte, off int64) (int, error) {
	return copy(dst, registerUsage[min(off, int64(len(registerUsage))):]), nil
}

// Write registers all of its lines, or none.
func (h *registerHandle) Write(ctx context.Context, data []byte, _ int64) (int, error) {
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
			ends, added = append(ends, end), append(added, savedRegistration{by.UID, lines[0].name, lines[0].port})
		}
	}
	if err != nil {
		endAll(ends)
		return 0, dc.Wrap(err, "register", synth.PathOf(ctx, registerKey))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ends, h.lines = append(h.ends, ends...), append(h.lines, added...)
	return len(data), nil
}

func (h *registerHandle) Release() { endAll(h.ends) }

func endAll(ends []func()) {
	for _, end := range ends {
		end()
	}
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
