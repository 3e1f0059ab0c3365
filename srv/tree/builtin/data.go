package builtin

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"sync"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/maintain"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/internal/blockcache"
	"missingos/srv/internal/disks"
	"missingos/srv/internal/disksync"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// BlocksDir returns where a node keeps the blocks of files.
func BlocksDir(nodeDir string) string { return filepath.Join(nodeDir, "blocks") }

// dataTree is /dc/data, with this node's block store.
func (b *set) dataTree() tree.Tree { return tree.Tree{Name: "data", Open: b.openData} }

func (b *set) openData(env *tree.Env) (tree.Parts, error) {
	store, err := b.openDisks(env)
	if err != nil {
		return tree.Parts{}, err
	}
	env.SpaceUsage.Know("blocks", func() int64 { return store.Disks()[0].Bytes })
	cfg := client.DataConfig{
		Nodes: env.Writable, Worker: env.Worker,
		SyncDisks: func(ctx context.Context, top file.Ino) error { return disksync.Below(ctx, env, top) },
		Domain: func(id dc.NodeID) (zone, rack string) {
			n, _ := env.Directory.Member(id)
			return n.Labels["zone"], n.Labels["rack"]
		},
	}
	if !env.Worker {
		cfg.Store = store
	}
	b.data = client.NewData(env.Client, cfg)
	b.data.Resume(env.Inherited)
	blocks := data.NewBlocksOfSet(store)
	blocks.SetPeers(b.data)
	b.store, b.blocks = store, blocks
	cache := writeback.New(b.data, writeback.Config{
		Node: env.Node, Formats: env.Gates(), Worker: env.Worker, Rules: env.Auth.Rules, Log: env.Log,
		LoginLeft: env.Auth.LoginLeft,
	})
	if err := cache.Recover(filepath.Join(env.Dir, "writeback")); err != nil {
		b.data.Close()
		return tree.Parts{}, errors.Join(err, store.Close())
	}
	b.startBlockCache(env)
	files := datafs.New(datafs.Config{
		Service: cache, Path: filepath.Join(env.Mountpoint, "data"), Door: env.Door, Node: env.Node, Log: env.Log,
		Auth: env.Auth, Worker: env.Worker, Formats: env.Gates(), SpillDir: env.Dir, Cache: env.BlockCache,
		Shim: new(b.core.Keeper), Inherited: env.Inherited, Volumes: client.NewJobs(env.Client),
		QuietPages: !b.settings.NoLongEntries,
	})
	marks, err := files.Recover(filepath.Join(env.Dir, "unsynced"), func(a *work.Attempt) { b.tasks.Kill(a) })
	var long io.Closer
	if err == nil {
		if long, err = files.KeepLongEntries(filepath.Join(env.Dir, "long-entries"), !b.settings.NoLongEntries); err != nil {
			err = errors.Join(err, marks.Close())
		}
	}
	if err != nil {
		err = errors.Join(err, files.Close(context.Background()))
		env.BlockCache.Close()
		b.data.Close()
		return tree.Parts{}, errors.Join(err, store.Close())
	}
	b.dataFS, b.files, b.writeback = files, files.Files(), cache
	local := &maintain.Node{
		ID: env.Node, Store: store.Home(), Blocks: blocks, Files: b.data, ScrubEvery: b.core.ScrubEvery, Log: env.Log,
		Worker:   env.Worker,
		Draining: func() bool { self, _ := env.Directory.Member(env.Node); return self.Drain },
	}
	service := b.dataService(env)
	b.dataLead = service
	parts := tree.Parts{
		Mount: func(c *fs.Config) {
			c.Data, c.DataControl, c.DataGuest, c.KillPriv = files, files.Control, files.Guest, true
		},
		Kinds: []replica.Kind{service.Kind()}, Guard: service.Guard(),
		Admin: maintain.NewAdmin(local), Store: local, Founded: local.StartPlanner,
		PrepareRestart: func(ctx context.Context) error {
			var pages sync.WaitGroup
			defer pages.Wait()
			pages.Go(func() { files.PrepareRestart(ctx) })
			return b.data.PrepareRestart(ctx)
		},
		Close: func(ctx context.Context) error {
			defer env.BlockCache.Close()
			defer b.data.Close()
			if next := env.Handover(); next != nil {
				// The last changes are committed under the locks. Those are saved even if that has used up ctx.
				err := errors.Join(files.Close(ctx), cache.Stop(ctx))
				return errors.Join(err, files.SaveLosses(next), b.data.Suspend(ctx, next))
			}
			if env.Ending() != tree.Aborting {
				return errors.Join(files.Close(ctx), cache.Stop(ctx))
			}
			ctx, cancel := context.WithCancel(ctx)
			cancel() // what is buffered is lost, as in a crash
			_, _ = cache.Stop(ctx), files.Close(ctx)
			return nil
		},
		Stop:    func(context.Context) error { files.PrepareUnmount(); return nil },
		Release: func() error { return errors.Join(store.Close(), marks.Close(), long.Close()) },
	}
	if !env.Worker { // a worker's store stays empty: nothing can put a block there
		parts.RegisterDirect, parts.Run = blocks.Register, []tree.Loop{local.CollectOften, local.Scrub}
		admin := &disks.Service{Node: env.Node, Name: env.Name, Set: store, Files: b.data, Log: env.Log}
		parts.RegisterAdmin, parts.Run = admin.Register, append(parts.Run, admin.Report)
		parts.Run = append(parts.Run, func(ctx context.Context) { local.AdjustRate(ctx, store, env.Address) })
	}
	return parts, nil
}

func (b *set) startBlockCache(env *tree.Env) {
	env.BlockCache.Start(blockcache.Config{
		Cluster: env.Cluster, MaxBytes: b.settings.CacheBytes, ReserveBytes: int64(env.Disk().Reserve), Log: env.Log,
	})
	env.Registry.MustRegister(env.BlockCache.Metrics()...)
}

func (b *set) dataService(env *tree.Env) *data.Service {
	care := maintain.CareConfig(env.Meta)
	care.Stores, care.Rate = b.data, b.core.RepairRate
	sparesBackups := func() bool { // when space runs out, freeing it matters more than the size of the next backup
		store := b.store.Stats()
		return store.Free > store.Total/10 && isBackedUp(env)
	}
	return data.New(data.Config{
		Replicas: env.ReplicasOf(dc.KindData), Deleter: b.data, Groups: b.data, HandOver: b.data.HandOver, Log: env.Log,
		Formats: env.Gates(), Node: env.Node, CheckUnread: checkUnread(env),
		Compact: data.CompactConfig{Blocks: b.data, BackedUp: sparesBackups},
		Planner: data.PlannerConfig{Fleet: b.data},
		Access: data.AccessConfig{
			Auth: env.Auth, Leaders: b.data, Now: env.Now,
			Worker: func(id dc.NodeID) (worker, known bool) {
				n, known := env.Directory.Member(id)
				return n.Worker, known
			},
		},
		Care: care,
	})
}
