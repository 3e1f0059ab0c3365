package client

import (
	"context"
	"errors"
	"strings"

	"missingos/srv/dc"
)

// Reach checks that who may search the directories on the way to a key. It returns the permissions of the key's
// directory, and those of what is at the key, or nil. It asks as the daemon, for a service that lacks those rows.
func (k *KV) Reach(
	ctx context.Context, who dc.Principal, table uint64, key string,
) (dir dc.Perm, entry *dc.Perm, err error) {
	t, err := k.meta.descriptorByID(ctx, kindTable, table)
	if err != nil {
		return dir, nil, err
	}
	ctx, dir = dc.WithPrincipal(ctx, dc.System(k.c.Node())), t.Perm()
	for end := 0; ; end++ {
		if !who.May(dir, dc.MaySearch) {
			return dir, nil, who.Refuse("", t.Name+"/"+key[:end], dir, dc.MaySearch)
		}
		segment, _, more := strings.Cut(key[end:], "/")
		end += len(segment)
		row, err := k.Stat(ctx, t, key[:end])
		switch {
		case errors.Is(err, dc.NotFound):
			return dir, nil, nil
		case err != nil:
			return dir, nil, err
		case !more:
			return dir, new(row.Perm()), nil
		}
		dir = row.Perm()
	}
}

type rowKeyKey struct{}

// WithRowKey gives the key of the row whose lock (dc.RowLock) is taken or asked about under ctx. The lock's name has
// only a hash of the key, and the lock service needs the key itself to check a caller.
func WithRowKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, rowKeyKey{}, key)
}

func rowKeyOf(ctx context.Context) string {
	key, _ := ctx.Value(rowKeyKey{}).(string)
	return key
}
