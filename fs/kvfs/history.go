package kvfs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// revisions is .dc/at. It has every revision that is kept, and lists none.
type revisions struct {
	synth.Dir
	store Store
	table client.Descriptor
}

// PolicyPath implements synth.PathMapper: each revision is the table.
func (r revisions) PolicyPath(string) string { return "kv/" + r.table.Name }

func (r revisions) Lookup(ctx context.Context, name string) (synth.Node, error) {
	at, err := parseRevision(name)
	if err != nil {
		return nil, dc.Errorf(dc.NotFound, "kv.at", name, "not a revision")
	}
	st, err := r.store.TableStat(ctx, r.table)
	if err != nil {
		return nil, err
	}
	if r.table, err = current(ctx, r.store, r.table); err != nil {
		return nil, err
	}
	d := &pastDir{of: r, key: r.Key() + "/" + name + "/", at: at, attr: synth.Attr{IsDir: true, Mode: r.table.Mode, UID: r.table.UID, GID: r.table.GID}}
	switch {
	case st.History == 0 && st.Settings.Versions <= 1: // a leader before 0.6 would answer with the present
		return nil, dc.Errorf(dc.Stale, "kv.at", r.table.Name, dc.TableHasNoHistory)
	case at > st.Revision:
		return nil, dc.Errorf(dc.Invalid, "kv.at", r.table.Name, "revision %d does not exist yet: the latest is %d",
			uint64(at), uint64(st.Revision))
	case st.Settings.Versions > 1: // single rows may be there when the whole is not
		return d, nil
	}
	if _, err = d.List(ctx, "", 1); errors.Is(err, dc.Denied) { // one who may not list the table may still know a name
		return d, nil
	}
	return d, err
}

// get reads a row of the past, which the service checks against the caller's permissions.
func (r revisions) get(ctx context.Context, path string, at dc.Revision, value bool) (client.KVRow, []byte, error) {
	t, err := current(ctx, r.store, r.table)
	if err != nil {
		return client.KVRow{}, nil, err
	}
	return r.store.GetAt(synth.WithGroups(ctx), t, path, at, value)
}

// A pastDir is a table, or a directory in one, as it was.
type pastDir struct {
	of        revisions
	key, path string
	at        dc.Revision
	attr      synth.Attr
}

func (d *pastDir) Key() string                              { return d.key }
func (d *pastDir) Attr(context.Context) (synth.Attr, error) { return d.attr, nil }

// PolicyPath implements synth.PathMapper.
func (d *pastDir) PolicyPath(name string) string { return policyPath(d.of.table, d.path, name) }

func (d *pastDir) keyOf(name string, isDir bool) string {
	if isDir {
		name += "/"
	}
	return d.key + name
}

func (d *pastDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	path := join(d.path, segmentOf(name))
	r, _, err := d.of.get(ctx, path, d.at, false)
	if err != nil {
		return nil, err
	}
	a := synth.Attr{IsDir: r.Dir, Mode: r.Mode, UID: r.UID, GID: r.GID, ModTime: r.ModTime}
	if r.Dir {
		return &pastDir{d.of, d.keyOf(name, true), path, d.at, a}, nil
	}
	a.Mode = cmp.Or(a.Mode, 0o400) // 0 would be the default, which all may read
	size := func(context.Context) (int64, error) { return r.Size, nil }
	return synth.Value(d.keyOf(name, false), synth.ValueSpec{Attr: a, Size: size, Read: func(ctx context.Context) ([]byte, error) {
		_, value, err := d.of.get(ctx, path, d.at, true)
		return value, err
	}}), nil
}

func (d *pastDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	t, err := forCaller(ctx, d.of.store, d.of.table)
	if err != nil {
		return nil, err
	}
	rows, err := d.of.store.ListAt(synth.WithGroups(ctx), t, d.path, segmentOf(after), min(limit, dc.MaxScanPage), d.at)
	for _, r := range rows {
		list = append(list, synth.DirEntry{Name: nameOf(r.Key), IsDir: r.Dir, Key: d.keyOf(nameOf(r.Key), r.Dir)})
	}
	return list, err
}

func watchSpec(s Store, t client.Descriptor) synth.CloneSpec {
	return synth.CloneSpec{
		Attr: door(t, mayRead), Empty: true, AsOpener: true, Question: true,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseWatch(request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			at, resumed, err := synth.Resumed[watchPosition](ctx)
			if err != nil {
				return nil, err
			}
			r, err := parseWatch(request)
			if resumed {
				r.From, r.After = at.From, string(at.After)
			} else if err == nil && r.From == 0 {
				r.From, err = present(ctx, s, t)
			}
			if err != nil {
				return nil, err
			}
			follow := func(ctx context.Context, emit func([]byte) error) error { return r.follow(ctx, s, t, emit) }
			return synth.ResumablePipe(ctx, follow, r.position), nil
		},
	}
}

type watchPosition struct {
	From  dc.Revision
	After []byte
}

func (r *watchRequest) position() (json.RawMessage, error) {
	return handover.Marshal(watchPosition{r.From, []byte(r.After)})
}

// present gives the next revision. For the owner, it makes a table without history keep some.
func present(ctx context.Context, s Store, t client.Descriptor) (dc.Revision, error) {
	st, err := s.TableStat(ctx, t)
	if err == nil && st.History == 0 && ownerOnly(ctx, s, "", t) == nil && synth.Granted(ctx, "kv/"+t.Name) == nil {
		if err = s.SetTableHistory(ctx, t, dc.KVWatchHistory); err == nil {
			st, err = s.TableStat(ctx, t)
		}
	}
	return st.Revision + 1, err
}

func (r *watchRequest) follow(ctx context.Context, s Store, t client.Descriptor, emit func([]byte) error) error {
	for told := dc.Revision(0); ctx.Err() == nil; {
		found, err := changes(ctx, s, t, &r.KVWatch)
		if err != nil {
			return err
		}
		var lines []byte
		for _, c := range found {
			op := "put"
			if c.Deleted {
				op = "delete"
			}
			lines = append(appendMembers(fmt.Appendf(lines, `{"revision":%d,"op":%q,`, uint64(c.Revision), op), c, c.Deleted), "}\n"...)
		}
		if r.progress && r.After == "" && r.From != told {
			lines, told = fmt.Appendf(lines, "{\"revision\":%d,\"op\":\"progress\"}\n", uint64(r.From-1)), r.From
		}
		if len(lines) > 0 {
			if err := emit(lines); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}
