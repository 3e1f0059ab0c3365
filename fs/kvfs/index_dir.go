package kvfs

import (
	"context"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dc/rowname"
)

// An indexView is what the directories of .dc/index have in common. The kernel caches nothing of them: their entries
// change with every write, and depend on what the caller may read.
type indexView struct {
	key   string // ends in a slash
	store indexStore
	open  *openRows
	table client.Descriptor
}

func (v indexView) Key() string { return v.key }

func (v indexView) Attr(ctx context.Context) (synth.Attr, error) {
	t, err := current(ctx, v.store, v.table)
	return synth.Attr{IsDir: true, Mode: t.Mode & 0o555, UID: t.UID, GID: t.GID, ModTime: t.Created}, err
}

func (v indexView) child(name string) indexView {
	v.key += name + "/"
	return v
}

// scan reads keys from an index. The service leaves out the rows that the caller may not read.
func (v indexView) scan(ctx context.Context, s client.KVScan, found func(client.KVPair)) error {
	t, err := forCaller(ctx, v.store, v.table)
	if err != nil {
		return err
	}
	s.KeysOnly = true
	return v.store.Scan(synth.WithGroups(ctx), t, s, func(p client.KVPair) error {
		found(p)
		return nil
	})
}

// indexesDir is .dc/index. It has a directory for each JSON index.
type indexesDir struct{ indexView }

func (d indexesDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	names, err := d.store.JSONIndexes(ctx, d.table)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(names, name) {
		return nil, dc.Errorf(dc.NotFound, "kv.index", d.table.Name, "there is no JSON index %q", name)
	}
	return indexDir{d.child(name), name}, nil
}

func (d indexesDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	names, err := d.store.JSONIndexes(ctx, d.table)
	for _, name := range names {
		if name > after && len(list) < limit {
			list = append(list, synth.DirEntry{Name: name, IsDir: true, Key: d.child(name).key})
		}
	}
	return list, err
}

// indexDir is .dc/index/NAME. It has a directory for every possible value, and lists those that are not empty.
type indexDir struct {
	indexView
	index string
}

func (d indexDir) Lookup(_ context.Context, name string) (synth.Node, error) {
	return valueDir{indexView: d.child(name), index: d.index, value: flatUnescape.Replace(name)}, nil
}

// List returns the values in index order. Each scan starts after all rows of the last value, and its size follows the
// number of values that the previous one found, so that a value with a million rows costs no more than one with ten.
func (d indexDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	const rowsPerValue = 8
	s := client.KVScan{Index: d.index, Limit: rowsPerValue}
	if after != "" {
		s.AfterValue = jsonfield.Parse(flatUnescape.Replace(after))
	}
	for len(list) < limit {
		var rows, values uint64
		err = d.scan(ctx, s, func(p client.KVPair) {
			if rows++; p.Indexed == s.AfterValue {
				return
			}
			s.AfterValue, values = p.Indexed, values+1
			if name := flatName(p.Indexed.String()); len(name) <= dc.MaxNameBytes && len(list) < limit {
				list = append(list, synth.DirEntry{Name: name, IsDir: true, Key: d.child(name).key})
			}
		})
		if err != nil || rows < s.Limit {
			break
		}
		s.Limit = min(rowsPerValue*values, dc.MaxScanPage)
	}
	return list, err
}

// valueDir is .dc/index/NAME/VALUE. Its entries are the rows themselves, like hard links.
type valueDir struct {
	indexView
	index, value string
	// pageEnds maps each shortened name that ended a page of an open directory to its key. The row may be gone when
	// the next page is read.
	pageEnds map[string]string
}

// PolicyPath implements synth.PathMapper.
func (d valueDir) PolicyPath(name string) string {
	key, _ := entryKey(name)
	return rowname.Path(d.table.Name, key)
}

func (d valueDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	start, shortened := entryKey(name)
	s := client.KVScan{Index: d.index, Value: d.value, Prefix: start}
	if !shortened {
		s.Limit = 1 // a key is the first of all that start with it
	}
	var path string
	err := d.scan(ctx, s, func(p client.KVPair) {
		if entryName(p.Key) == name {
			path = p.Key
		}
	})
	switch {
	case err != nil:
		return nil, err
	case path == "":
		return nil, dc.Errorf(dc.NotFound, "kv.index", d.table.Name, "no row %q has the value %q", start, d.value)
	case shortened:
		inTable := strings.TrimPrefix(rowname.Path(d.table.Name, path), rowname.Path(d.table.Name, ""))
		return rowLink{key: d.key + name, target: "../../../.." + inTable}, nil
	}
	r, err := d.store.Stat(ctx, d.table, path)
	if err != nil {
		return nil, err
	}
	if r.Dir {
		return nil, dc.Errorf(dc.NotFound, "kv.index", d.table.Name, "the row %q has just been removed", path)
	}
	table := dir{store: d.store, open: d.open, table: d.table}
	return table.node(path, r), nil
}

// OpenDir implements synth.DirOpener.
func (d valueDir) OpenDir(context.Context) (synth.Dir, func()) {
	d.pageEnds = map[string]string{}
	return d, func() {}
}

// List returns the rows in key order.
func (d valueDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	last, shortened := entryKey(after)
	if shortened {
		last = d.pageEnds[after]
	}
	s := client.KVScan{Index: d.index, Value: d.value, After: last, Limit: uint64(limit)}
	err = d.scan(ctx, s, func(p client.KVPair) {
		e := synth.DirEntry{Name: entryName(p.Key), Key: key(d.table, p.Key, false)}
		if strings.Contains(e.Name, hashMark) {
			e.IsLink, e.Key = true, d.key+e.Name
		}
		if list = append(list, e); e.IsLink && len(list) == limit {
			d.pageEnds[e.Name] = p.Key
		}
	})
	return list, err
}

// A rowLink is a symbolic link to a row whose name is shortened. It cannot be the row itself, because the policy is
// applied by name and needs the whole key.
type rowLink struct{ key, target string }

func (l rowLink) Key() string { return l.key }

func (l rowLink) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{Mode: 0o777, Target: l.target}, nil
}
