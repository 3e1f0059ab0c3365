package kvfs

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
)

const (
	// removerIdle is how long a process counts as a remover after its last listing or removal.
	removerIdle = 10 * time.Minute
	maxRemovers = 16384
)

// removers are the processes that have listed a table, as `rm -r` and its like do before they remove its rows. If the
// table has a trash, those rows are kept in case the process goes on to remove the table.
type removers struct {
	mu  sync.Mutex
	all map[removerKey]remover
}

type removerKey struct {
	table   uint64
	process uint32
}

type remover struct {
	id   uint64
	used time.Time
}

// OpenDir implements synth.DirOpener.
func (d *dir) OpenDir(ctx context.Context) (synth.Dir, func()) {
	if d.path == "" {
		d.open.removers.add(removerKey{d.table.ID, synth.Process(ctx)})
	}
	return d, func() {}
}

func (r *removers) add(key removerKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.useLocked(key) != 0 {
		return
	}
	if r.all == nil {
		r.all = map[removerKey]remover{}
	}
	for idle := removerIdle; len(r.all) >= maxRemovers; idle /= 2 {
		maps.DeleteFunc(r.all, func(_ removerKey, x remover) bool { return time.Since(x.used) >= idle })
	}
	r.all[key] = remover{rand.Uint64() | 1, time.Now()}
}

// with returns a context that names the calling process as a remover, if it has listed the table.
func (r *removers) with(ctx context.Context, table uint64) context.Context {
	key := removerKey{table, synth.Process(ctx)}
	r.mu.Lock()
	defer r.mu.Unlock()
	return client.WithRemover(ctx, r.useLocked(key))
}

func (r *removers) useLocked(key removerKey) (id uint64) {
	x, ok := r.all[key]
	if !ok || time.Since(x.used) > removerIdle {
		return 0
	}
	r.all[key] = remover{x.id, time.Now()}
	return x.id
}
