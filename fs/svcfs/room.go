// Package svcfs is the room /dc/svc, the portmapper: a file for each live service, with a line for each of its tasks that is ready, and _wait/NAME, which
// blocks until there is one. It keeps nothing.
package svcfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// Services is what the room needs; *client.Jobs has it.
type Services interface {
	List(ctx context.Context, after string, limit int) ([]*work.Job, error)
	Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error)
}

const (
	waitName  = "_wait"
	firstLook = 10 * time.Millisecond
	lastLook  = 500 * time.Millisecond // to which the pause between two looks of _wait grows
)

// New makes the directory.
func New(s Services) synth.Dir { return room{Node: synth.Static("svc"), services: s} }

// NewWithDiscovery also has .dc/prometheus.json, whose content targets gives.
func NewWithDiscovery(s Services, targets func(context.Context) ([]byte, error)) synth.Dir {
	return NewWithRegistry(s, targets, nil)
}

// NewWithRegistry also has .dc/register and the services that are registered there, unless registry is nil.
func NewWithRegistry(s Services, targets func(context.Context) ([]byte, error), registry Registry) synth.Dir {
	files := []synth.Named{{Name: "prometheus.json", Node: synth.Value("svc/.dc/prometheus.json", synth.ValueSpec{
		Read: targets, Size: func(context.Context) (int64, error) { return 0, nil }, // stat(2) lists no services
	})}}
	if registry != nil {
		files = append(files, synth.Named{Name: "register", Node: registerFile{registry}})
	}
	return room{synth.Static("svc"), s, synth.Static("svc/.dc", files...), registry}
}

type room struct {
	synth.Node
	services Services
	control  synth.Dir // .dc; may be nil
	registry Registry  // may be nil
}

func (r room) Lookup(_ context.Context, name string) (synth.Node, error) {
	if name == ".dc" && r.control != nil {
		return r.control, nil
	}
	if name == waitName {
		return waiting{synth.Static("svc/" + waitName), r}, nil
	}
	return synth.Value("svc/"+name, synth.ValueSpec{Read: func(ctx context.Context) ([]byte, error) { return r.read(ctx, name) }}), nil // its size tells if it is there
}

// PolicyPath implements synth.PathMapper: a service's ports share its path.
func (room) PolicyPath(name string) string {
	service, _, _ := strings.Cut(name, ":")
	return "svc/" + service
}

func (r room) read(ctx context.Context, name string) (text []byte, err error) {
	endpoints, err := r.services.Endpoints(ctx, name)
	if errors.Is(err, dc.NotFound) && r.registry != nil {
		if registered, failed := r.registry.Endpoints(ctx, name); len(registered) > 0 || failed != nil {
			endpoints, err = registered, failed
		}
	}
	for _, e := range endpoints {
		text = fmt.Appendf(text, "%s %d %s healthy\n", e.Address, e.Task, e.Node)
	}
	return text, err
}

func (r room) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	names, err := r.jobNames(ctx, after, limit)
	if err == nil && r.registry != nil {
		var registered []string
		registered, err = r.registry.Names(ctx, after, limit)
		names = append(names, registered...)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	for _, name := range names[:min(len(names), limit)] {
		list = append(list, synth.DirEntry{Name: name, Key: "svc/" + name})
	}
	return list, err
}

// jobNames returns at least limit names of live services, or all that are left.
func (r room) jobNames(ctx context.Context, after string, limit int) (names []string, err error) {
	for len(names) < limit {
		jobs, err := r.services.List(ctx, after, dc.MaxScanPage)
		if err != nil || len(jobs) == 0 {
			return names, err
		}
		for _, j := range jobs {
			if after = j.Name; j.Kind.Endless() && !j.Ended() {
				names = append(names, j.Name)
			}
		}
	}
	return names, nil
}

// waiting has every name, and lists none.
type waiting struct {
	synth.Dir
	room room
}

func (w waiting) Lookup(_ context.Context, name string) (synth.Node, error) {
	return synth.Stream(w.Key()+"/"+name, synth.StreamSpec{
		Repeatable: true,
		Open: func(context.Context, uint32) (synth.Source, error) {
			return synth.Once(func(ctx context.Context) ([]byte, error) { return w.wait(ctx, name) }), nil
		},
	}), nil
}

// PolicyPath implements synth.PathMapper.
func (w waiting) PolicyPath(name string) string { return w.room.PolicyPath(name) }

func (w waiting) wait(ctx context.Context, name string) ([]byte, error) {
	poll := retry.Backoff{First: firstLook, Max: lastLook, Factor: 1.25}
	for {
		text, err := w.room.read(ctx, name)
		if len(text) > 0 || err != nil && !errors.Is(err, dc.NotFound) && !errors.Is(err, dc.Unavailable) {
			return text, err
		}
		if !poll.Wait(ctx) {
			return nil, ctx.Err()
		}
	}
}
