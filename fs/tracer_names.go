package fs

import (
	"strconv"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc/span"
)

const (
	nameShards = 32
	// maxTracedNames is how many names one connection remembers. Beyond it some are dropped, and learnt again at their
	// next lookup.
	maxTracedNames = 131072
	// maxTracedPath is how many bytes of a path are recorded.
	maxTracedPath = 1024
)

// names remembers under which name the kernel got each node, since later requests carry only the node's id. The zero
// value is ready for use. No two of its locks are held at once.
type names [nameShards]nameShard

type nameShard struct {
	mu      sync.Mutex
	nodes   map[uint64]namedNode
	entries map[span.Path]*span.File // of /dc/data, for renames; synthetic files are looked up before each use
	handles map[handleKey]openedFile
	_       [32]byte // a cache line each
}

type namedNode struct {
	file    *span.File
	lookups uint64 // that the kernel has not forgotten
}

type handleKey struct{ node, handle uint64 }

type opener struct {
	uid, pid uint32
	process  *span.Process
	task     *span.Task
}

type openedFile struct {
	opener
	file *span.File
}

func (n *names) shard(node uint64) *nameShard { return &n[node%nameShards] }

// file returns nil for the root. A node whose name is not known is called by its number.
func (n *names) file(node uint64) *span.File {
	if node == synth.RootID {
		return nil
	}
	s := n.shard(node)
	s.mu.Lock()
	f := s.nodes[node].file
	s.mu.Unlock()
	if f != nil {
		return f
	}
	f = &span.File{}
	if name := "#" + strconv.FormatUint(node&^synth.IDBit, 10); node&synth.IDBit != 0 {
		f.Move(span.Path{Name: name})
	} else if node == DataRoot {
		f.Move(span.Path{Name: dataName})
	} else {
		f.Move(span.Path{Dir: n.file(DataRoot), Name: name})
	}
	return f
}

// path returns the path of a name in a directory, or of node itself if name is empty.
func (n *names) path(node uint64, name string) span.Path {
	if name == "" {
		return n.file(node).Path()
	}
	return span.Path{Dir: n.file(node), Name: name}
}

// frozen returns a path with the present text of p, which later renames do not change.
func frozen(p span.Path) span.Path {
	if p.Dir == nil || p.Name == "" {
		return p
	}
	text := p.Append(make([]byte, 0, 256))
	if len(text) > maxTracedPath {
		text = append(text[:maxTracedPath], "..."...)
	}
	return span.Path{Name: string(text[len(span.Root+"/"):])}
}

// inTrace tells whether a name in a directory is /dc/trace or below it.
func (n *names) inTrace(dir uint64, name string) bool {
	if dir == synth.RootID {
		return name == traceName
	}
	if dir&synth.IDBit == 0 {
		return false
	}
	s := n.shard(dir)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[dir].file.Path().Top() == traceName
}

// learn counts one lookup of the node in out, which is called name in dir.
func (n *names) learn(dir uint64, name string, out *fuse.EntryOut) {
	n.learnPath(span.Path{Dir: n.file(dir), Name: name}, out)
}

func (n *names) learnPath(path span.Path, out *fuse.EntryOut) {
	s := n.shard(out.NodeId)
	s.mu.Lock()
	node, known := s.nodes[out.NodeId]
	var old span.Path
	var dropped *span.File
	if known {
		old = node.file.Path()
	} else {
		dropped = s.makeRoomLocked()
	}
	was := node.file
	if old != path {
		// Another hard link is another File: those who have the first open must not see the second's name.
		if !known || out.Nlink > 1 && out.Mode&unix.S_IFMT != unix.S_IFDIR {
			node.file = &span.File{}
		}
		node.file.Move(path)
	}
	node.lookups++
	s.nodes[out.NodeId] = node
	s.mu.Unlock()

	if dropped != nil {
		n.removeEntry(dropped.Path(), dropped)
	}
	if old != path && out.NodeId&synth.IDBit == 0 {
		n.removeEntry(old, was)
		n.swapEntry(path, node.file)
	}
}

// makeRoomLocked returns the file that it has dropped, if any.
func (s *nameShard) makeRoomLocked() *span.File {
	if s.nodes == nil {
		s.nodes = map[uint64]namedNode{}
	}
	if len(s.nodes) >= maxTracedNames/nameShards {
		for id, node := range s.nodes { // in random order
			delete(s.nodes, id)
			return node.file
		}
	}
	return nil
}

func (n *names) forget(id, lookups uint64) {
	s := n.shard(id)
	s.mu.Lock()
	node, known := s.nodes[id]
	gone := known && node.lookups <= lookups
	if gone {
		delete(s.nodes, id)
	} else if known {
		node.lookups -= lookups
		s.nodes[id] = node
	}
	s.mu.Unlock()
	if gone && id&synth.IDBit == 0 {
		n.removeEntry(node.file.Path(), node.file)
	}
}

// rename follows a rename, after which the kernel uses the nodes under their new names without a lookup.
func (n *names) rename(from, to span.Path, exchange bool) {
	moved := n.swapEntry(from, nil)
	if moved != nil {
		moved.Move(to)
	}
	if replaced := n.swapEntry(to, moved); replaced != nil && exchange {
		replaced.Move(from)
		n.swapEntry(from, replaced)
	}
}

func (n *names) entryShard(p span.Path) *nameShard {
	var sum uint64
	for i := range len(p.Name) {
		sum = 31*sum + uint64(p.Name[i])
	}
	return n.shard(sum)
}

// swapEntry puts f, which may be nil, at a path, and returns what was there.
func (n *names) swapEntry(p span.Path, f *span.File) *span.File {
	s := n.entryShard(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.entries[p]
	delete(s.entries, p)
	if s.entries == nil {
		s.entries = map[span.Path]*span.File{}
	}
	if f != nil && len(s.entries) < 2*maxTracedNames/nameShards {
		s.entries[p] = f
	}
	return old
}

func (n *names) removeEntry(p span.Path, f *span.File) {
	if f == nil {
		return
	}
	s := n.entryShard(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[p] == f {
		delete(s.entries, p)
	}
}

func (n *names) open(node, handle uint64, by opener) {
	f := n.file(node)
	s := n.shard(handle)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.handles == nil {
		s.handles = map[handleKey]openedFile{}
	}
	s.handles[handleKey{node, handle}] = openedFile{by, f}
}

// opened finds a handle, and with release forgets it.
func (n *names) opened(node, handle uint64, release bool) (openedFile, bool) {
	s := n.shard(handle)
	s.mu.Lock()
	defer s.mu.Unlock()
	f, ok := s.handles[handleKey{node, handle}]
	if release {
		delete(s.handles, handleKey{node, handle})
	}
	return f, ok
}
