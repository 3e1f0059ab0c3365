package datafs

import (
	"context"
	"strings"
	"sync"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/internal/caller"
	"missingos/srv/dc/file"
)

// An index is recognized by its name, which a lock call does not carry.

// maxIndexNames is how many names of indexes a node remembers. With more it starts again, and finds the others in
// /proc.
const maxIndexNames = 4096

// indexNames are the names under which possible indexes were looked up or made.
type indexNames struct {
	mu    sync.Mutex
	names map[file.Ino]string
}

func (x *indexNames) note(ino file.Ino, name string) {
	if !namesIndex(name, dbindex.SQLite) && !namesIndex(name, dbindex.LMDB) {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.names == nil || len(x.names) >= maxIndexNames {
		x.names = map[file.Ino]string{}
	}
	x.names[ino] = name
}

func (x *indexNames) of(ino file.Ino) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.names[ino]
}

// namesIndex tells whether a name or path is that of an engine's index.
func namesIndex(name string, e dbindex.Engine) bool {
	if e == dbindex.SQLite {
		return strings.HasSuffix(name, "-shm")
	}
	return name == "lock.mdb" || strings.HasSuffix(name, "/lock.mdb") || strings.HasSuffix(name, "-lock")
}

// indexName tells whether l is a presence lock, by the name of its file.
func (n *inode) indexName(ctx context.Context, l file.Lock) (name string, is bool) {
	if name := n.fs.indexNames.of(n.ino); namesIndex(name, engineOf(l)) {
		a, err := n.fs.cfg.Service.Lookup(ctx, n.attr().Parent, name)
		if err == nil && a.Ino == n.ino {
			return name, true
		}
	}
	return n.indexPath(l)
}

// indexPath is indexName by the path under which the thread of l has the file open, which takes a look at each of its
// descriptors. If the thread cannot be inspected, the byte of the lock has to do.
func (n *inode) indexPath(l file.Lock) (path string, is bool) {
	path, open := caller.OpenPath(l.PID, uint64(n.ino), func(path string) bool { return namesIndex(path, engineOf(l)) })
	if open == caller.Unknown {
		return n.ino.String(), true
	}
	return path, open == caller.Yes
}
