// Package logfs is the tree /dc/log, the cluster's syslog (docs/man/dc-log.md). It keeps no state of its own.
package logfs

import (
	"context"
	"encoding/json"
	"slices"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/logs/service"
)

// New makes the directory.
func New(s *service.Service) synth.Dir {
	jobs := &names{Node: synth.Static("log/job"), list: s.Jobs}
	jobs.find = func(_ context.Context, name string) *file {
		// Only the jobs group knows which jobs exist, and a job's file is followed before the job has logged anything.
		if !isJobName(name) {
			return nil
		}
		return &file{s: s, key: "log/job/" + name, job: name}
	}
	nodes := &names{Node: synth.Static("log/node"), list: func(context.Context) []string { return s.Nodes() }}
	nodes.find = func(ctx context.Context, name string) *file {
		if !s.HasNode(ctx, name) {
			return nil
		}
		return &file{s: s, key: "log/node/" + name, node: name}
	}
	return root{s: s, Dir: synth.Static("log",
		synth.Named{Name: "all", Node: &file{key: allKey}},
		synth.Named{Name: "tail", Node: tail(s)},
		synth.Named{Name: "job", Node: jobs},
		synth.Named{Name: "node", Node: nodes},
		synth.Named{Name: ".dc", Node: control(s), Hidden: true},
	)}
}

// Audit makes the file /dc/auth/audit. Each look-up needs one of its own. s is what Service.AuditLog returns.
func Audit(s *service.Service) synth.Node { return &file{s: s, key: "auth/audit"} }

const (
	allKey  = "log/all"
	tailKey = "log/tail"
)

func tail(s *service.Service) synth.File {
	return synth.Stream(tailKey, synth.StreamSpec{Open: func(ctx context.Context, flags uint32) (synth.Source, error) {
		if writes(flags) {
			return nil, errReadOnly(ctx, tailKey)
		}
		return answer(ctx, s, s.Tail)
	}})
}

// answer prints the search that begin makes, or the rest of that of an earlier daemon.
func answer(
	ctx context.Context, s *service.Service, begin func(context.Context) (*service.Search, error),
) (synth.Source, error) {
	var search *service.Search
	saved, resumed, err := synth.Resumed[service.SavedSearch](ctx)
	if resumed {
		search, err = s.Resume(ctx, saved)
	} else if err == nil {
		search, err = begin(ctx)
	}
	if err != nil {
		return nil, err
	}
	position := func() (json.RawMessage, error) { return handover.Marshal(search.Save()) }
	return synth.ResumablePipe(ctx, search.Print, position), nil
}

type root struct {
	synth.Dir
	s *service.Service
}

func (r root) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if name == "all" { // each look-up needs a file of its own
		return &file{s: r.s, key: allKey}, nil
	}
	return r.Dir.Lookup(ctx, name)
}

// names is a directory of logs.
type names struct {
	synth.Node
	list func(ctx context.Context) []string // sorted
	find func(ctx context.Context, name string) *file
}

func (d *names) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if f := d.find(ctx, name); f != nil {
		return f, nil
	}
	return nil, dc.Errorf(dc.NotFound, "lookup", d.Key()+"/"+name, "")
}

func (d *names) List(ctx context.Context, after string, limit int) (entries []synth.DirEntry, err error) {
	for _, name := range d.list(ctx) {
		if name > after && len(entries) < limit {
			entries = append(entries, synth.DirEntry{Name: name, Key: d.Key() + "/" + name})
		}
	}
	return entries, ctx.Err()
}

func isJobName(name string) bool {
	alphanumeric := func(c byte) bool { return c >= 'a' && c <= 'z' || c >= '0' && c <= '9' }
	other := func(c byte) bool { return !alphanumeric(c) && c != '.' && c != '_' && c != '-' }
	return alphanumeric(name[0]) && !slices.ContainsFunc([]byte(name), other)
}
