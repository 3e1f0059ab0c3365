package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/fsync"
	"missingos/srv/dcpb"
	"missingos/storage"
)

// asideDir holds states of replicas that were found to be wrong, for people to look at: one a group, the last. Nothing reads them.
const asideDir = "aside"

// aside makes room for the state of a group's replica and gives the path where it may be put.
func (r *replicas) aside(g dc.GroupID) (path string, err error) {
	dir := filepath.Join(filepath.Dir(r.dir), asideDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	old, err := filepath.Glob(filepath.Join(dir, g.String()+"-*"))
	for _, path := range old {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return filepath.Join(dir, g.String()+"-"+time.Now().UTC().Format("20060102T150405.000")), err
}

// openShard opens a replica's state. One that is damaged is set aside, if there are other replicas to fetch it from: the replica begins with nothing and is
// rebuilt before it applies or answers anything.
func (r *replicas) openShard(m *member, rec *dcpb.MetaMapGroup) error {
	dir, raft := filepath.Join(m.dir, "shard"), filepath.Join(m.dir, "raft")
	if err := os.RemoveAll(filepath.Join(m.dir, discardedDir)); err != nil {
		return err
	}
	alone := len(rec.Nodes) < 2
	err := r.tryShard(m, dir, alone)
	if err == nil || !damage(err) {
		return err
	}
	if alone {
		return fmt.Errorf("%w; group %s has no other replica: restore this node from a backup", err, rec.Name)
	}
	r.log.Error("the state of a replica is damaged", "group", m.id.String(), "name", rec.Name, "err", err)
	if err := consensus.MarkWrong(raft, fmt.Sprintf("it could not be opened: %v", err), nil); err != nil {
		return err
	}
	path, failed := r.aside(m.id)
	if failed == nil {
		failed = os.Rename(dir, path)
	}
	if failed == nil {
		failed = fsync.Path(m.dir)
	}
	if failed != nil {
		return errors.Join(err, failed)
	}
	r.log.Error("the damaged state is kept for inspection", "group", m.id.String(), "path", path)
	return r.tryShard(m, dir, alone)
}

// tryShard opens the files in dir. What cannot be seen before somebody needs them ends the process then, after the replica was marked; the next start
// looks at once.
func (r *replicas) tryShard(m *member, dir string, alone bool) (err error) {
	raft := filepath.Join(m.dir, "raft")
	var used atomic.Bool
	m.shard, err = storage.Open(dir, m.kind.Machine(), storage.Config{
		Log: r.log.With("group", m.id.String()), CacheBytes: m.kind.CacheBytes, WriteAfter: m.kind.WriteAfter,
		BootID: r.bootID, MakeRoom: r.makeRoom, Full: r.full, NearlyFull: r.nearlyFull,
		ReleasableBytes: r.ballastBytes, Release: r.release,
		MemoryBytes: debug.SetMemoryLimit(-1), // only reads the limit, which dcd derives from the machine
		Fatal: func(err error) {
			if used.Load() {
				r.fatal(err)
			}
		},
		Rotten: func(cause error) {
			if m.isReady() {
				r.rebuild(m, cause)
				return
			}
			go func() { // the reader may be the one who is opening the replica
				<-m.ready
				r.rebuild(m, cause)
			}()
		},
		Replace: func(cause error) bool { return m.isReady() && r.rebuild(m, cause) },
		Damaged: func(err error) {
			if alone || !used.Load() || !damage(err) {
				return
			}
			if err := consensus.MarkWrong(raft, fmt.Sprintf("it could not be opened: %v", err), nil); err != nil {
				r.log.Error("cannot mark a damaged replica for rebuilding", "group", m.id.String(), "err", err)
			}
		},
	})
	if err == nil && consensus.MarkedWrong(raft) {
		if err = m.shard.Ready(); err != nil {
			_ = m.shard.Close()
		}
	}
	used.Store(true)
	return err
}

func (m *member) isReady() bool { return chans.Closed(m.ready) }

// rebuild has a damaged replica fetched again from another, and tells whether there is another.
func (r *replicas) rebuild(m *member, cause error) bool {
	err := m.group.RebuildUnreadable(cause.Error())
	if err != nil {
		r.log.Error("a replica is damaged and cannot be fetched again", "group", m.id.String(), "why", cause, "err", err)
	}
	return err == nil
}

// damage tells whether err is about what is in the files, and not about getting at them: no room, no permission, another process.
func damage(err error) bool {
	_, of := errors.AsType[syscall.Errno](err)
	if of || isShortage(err) || strings.Contains(err.Error(), "directory lock") {
		return false
	}
	_, fault := errors.AsType[*storage.Fault](err)
	return fault || dc.KindOf(err) == dc.Corrupt
}
