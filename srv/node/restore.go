package node

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"missingos/consensus"
	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/meta"
	"missingos/srv/node/internal/staging"
	"missingos/srv/pki"
	"missingos/srv/tree/builtin"
	"missingos/storage"
	"missingos/storage/command"
	metamachine "missingos/storage/machine/meta"
)

// A Restoring is a directory that is being filled with a backup, to become the first node of a new cluster. It is no
// node until Finish has returned. The caller must Close it.
type Restoring struct {
	setup   Setup
	config  stored
	stage   string
	created bool // the directory did not exist
	lock    *dirLock

	id       *pki.Identity
	host     *consensus.Host
	finished bool
}

// BeginRestore claims s.Dir, which must be new, empty, or left by a restore that did not finish.
func (s Setup) BeginRestore() (*Restoring, error) {
	config, err := s.config()
	if err == nil && s.Name != "" {
		err = metamachine.CheckName(s.Name)
	}
	if err == nil {
		err = staging.Check(s.Dir, s.Mount) // before the lock file is written
	}
	if err != nil {
		return nil, err
	}
	_, err = os.Stat(s.Dir)
	r := &Restoring{setup: s, config: config, created: errors.Is(err, fs.ErrNotExist)}
	if r.lock, err = lockAnyDir(s.Dir); err != nil {
		return nil, err
	}
	if r.stage, err = staging.Begin(s.Dir, s.Mount); err != nil {
		return nil, errors.Join(err, r.lock.Close())
	}
	return r, nil
}

// Space returns the free bytes of the disk, and how many of them a node with this [Config.ReserveBytes] keeps free.
func (r *Restoring) Space(reserveBytes uint64) (free, reserve uint64, err error) {
	d, err := measureDisk(r.stage, reserveBytes)
	return d.free.bytes, d.reserve.bytes, err
}

func (r *Restoring) groupDir(g dc.GroupID) string {
	return filepath.Join(r.stage, groupsDir, g.String())
}

// ShardDir returns where the rows of a group belong.
func (r *Restoring) ShardDir(g dc.GroupID) string { return filepath.Join(r.groupDir(g), "shard") }

// BlocksDir returns where the blocks belong.
func (r *Restoring) BlocksDir() string { return builtin.BlocksDir(r.stage) }

// KeepAllLogLines keeps the new cluster from deleting old lines until somebody sets the log's retention.
func (r *Restoring) KeepAllLogLines() error { return builtin.KeepAllLogLines(r.stage) }

// Address is what other nodes will dial.
func (r *Restoring) Address() string {
	return cmp.Or(r.config.Advertise, advertised(r.config.Listen, nil))
}

// Found creates a cluster and its first node as [Setup.Init] does. It returns the encoded first command of meta, which
// the caller applies in place of the node's first run.
func (r *Restoring) Found(ctx context.Context, first dc.NodeID) (_ []byte, err error) {
	r.id, err = createCluster(r.stage, first, r.setup.Name, r.Address(), dc.FormatVersion.String(), r.config, nil)
	if err != nil {
		return nil, err
	}
	r.host = consensus.NewHost(consensus.HostConfig{
		Node: first, LogDir: filepath.Join(r.stage, logDir),
		Fatal: func(error) {}, // the call that failed returns the error
	})
	path := filepath.Join(r.stage, bootstrapFile)
	init, kept := &command.MetaInit{}, &keptCommand{}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	err = errors.Join(unmarshalSummed(b, init), os.Remove(path), os.Remove(filepath.Join(r.stage, "lock")))
	if err == nil {
		err = meta.Bootstrap(ctx, kept, init)
	}
	return kept.body, err
}

// keptCommand is a replica that only keeps what is proposed to it.
type keptCommand struct{ body []byte }

func (*keptCommand) NewID() dc.RequestID { return dc.RequestID{} }

func (k *keptCommand) Propose(_ context.Context, _ dc.RequestID, body []byte) ([]byte, error) {
	k.body = body
	return nil, nil
}

// Seed makes the node the only voter of a group whose shard is closed, and durable at an entry. It follows Found.
func (r *Restoring) Seed(g dc.GroupID, at storage.Mark) error {
	err := r.host.Force(g, filepath.Join(r.groupDir(g), "raft"), consensus.Position{Index: at.Index, Term: at.Term})
	if err != nil {
		return err
	}
	return errors.Join(fsync.Path(r.groupDir(g)), fsync.Path(filepath.Dir(r.groupDir(g))))
}

// Finish makes the directory a node's, once all groups are seeded and the blocks are stored.
func (r *Restoring) Finish(ctx context.Context) (*pki.Identity, error) {
	if err := errors.Join(r.closeLog(), r.saveMap(), ctx.Err()); err != nil {
		return nil, err
	}
	if err := staging.Commit(r.setup.Dir); err != nil {
		return nil, err
	}
	r.finished = true
	return r.id, nil
}

// saveMap replaces the map of a new cluster by one that has all groups. It also saves the policy, which must hold
// from the node's first request on.
func (r *Restoring) saveMap() error {
	shard, err := storage.Open(r.ShardDir(dc.MetaGroup), metamachine.New(), storage.Config{Fatal: func(error) {}})
	if err != nil {
		return err
	}
	err = shard.View(func(rd storage.Reader) error {
		rules, err := meta.StoredRules(rd)
		if err == nil && rules.Version != 0 {
			err = cache.WriteFile(r.stage, rules)
		}
		return errors.Join(err, saveMap(r.stage, meta.StoredMap(rd)))
	})
	return errors.Join(err, shard.Close())
}

func (r *Restoring) closeLog() (err error) {
	if r.host != nil {
		err, r.host = r.host.Close(context.Background()), nil
	}
	return err
}

// Close releases the directory. Unless Finish has succeeded, it first removes all that the restore has written.
func (r *Restoring) Close() error {
	err := r.closeLog()
	if dir := r.setup.Dir; !r.finished {
		if err = staging.Abandon(dir, r.setup.Mount); err == nil {
			err = os.Remove(r.lock.Name())
		}
		if r.created {
			_ = os.Remove(dir) // only if it is empty
		}
	}
	return errors.Join(err, r.lock.Close())
}
