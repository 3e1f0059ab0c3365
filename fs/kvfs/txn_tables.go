package kvfs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
)

// A namedRow is the row of a condition or operation with "table". The kernel has not seen its path.
type namedRow struct {
	table *client.Descriptor // it has only a name until findTables
	key   string
	write bool
}

// table returns the descriptor for the field "table" of an item, or nil if it has none.
func (x *txn) table(name *string, key string, write bool) (*client.Descriptor, error) {
	if name == nil {
		return nil, nil
	}
	if *name == "" || len(*name) > dc.MaxNameBytes || strings.ContainsAny(*name, "/\x00") {
		return nil, fmt.Errorf(`"table" must be a name in /dc/kv, like "users", not %.64q`, *name)
	}
	t := &client.Descriptor{Name: *name}
	x.named = append(x.named, namedRow{t, key, write})
	return t, nil
}

func (x *txn) namesOther(t client.Descriptor) bool {
	return slices.ContainsFunc(x.named, func(row namedRow) bool { return row.table.Name != t.Name })
}

// findTables completes the descriptors of the tables that x names. The service checks modes and the policy. A task's
// mounts are checked here, and first, because they also hide which tables and rows exist.
func (x *txn) findTables(ctx context.Context, s Store) error {
	found := map[string]client.Descriptor{}
	for _, row := range x.named {
		name, granted := row.table.Name, synth.GrantedToRead
		if row.write {
			granted = synth.Granted
		}
		err := granted(ctx, rowname.Path(name, row.key))
		if _, known := found[name]; err == nil && !known {
			found[name], err = findTable(ctx, s, name)
		}
		if dc.KindOf(err) == dc.NotFound {
			return dc.Errorf(dc.NotFound, "kv.txn", "", "there is no table %q", name)
		}
		if err != nil {
			return dc.Wrap(err, "kv.txn", name)
		}
		*row.table = found[name]
	}
	return nil
}
