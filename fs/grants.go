package fs

import (
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
)

const (
	// wholeName is what the whole tree is called in a task's root, where no caller can ask for a name with a slash.
	wholeName = "/"
	// wayKey begins the keys of the directories that lead to grants; their paths follow.
	wayKey = "granted/"
)

// grantedRoot holds the ways to the grants, whose ends [grants.Lookup] replaces by the real thing.
func grantedRoot(door *synth.Door, whole synth.Dir, granted map[string]bool) synth.Dir {
	hidden := []synth.Named{{Name: wholeName, Node: whole, Hidden: true}, {Name: ".dc", Node: newControl(Config{}, door), Hidden: true}}
	return way("", granted, hidden)
}

func way(prefix string, granted map[string]bool, children []synth.Named) synth.Dir {
	for grant := range granted {
		rest, below := strings.CutPrefix(grant, prefix)
		name, _, _ := strings.Cut(rest, "/")
		if below && !slices.ContainsFunc(children, func(c synth.Named) bool { return c.Name == name }) {
			children = append(children, synth.Named{Name: name, Node: way(prefix+name+"/", granted, nil)})
		}
	}
	return synth.Public(synth.Static(wayKey+prefix, children...))
}

// grants is the tree of a task with mounts. The kernel can name only nodes that it was given, so what is not granted needs no check. What is granted read-only
// is refused by every call that opens for writing or changes a node.
type grants struct {
	*dispatch
	guest    *synth.Guest
	readOnly bool // some grant is

	mu       sync.Mutex
	writable map[uint64]uint64 // look-ups that the kernel has not forgotten, of the nodes that were reached through a grant for writing
	readDirs map[uint64]uint64 // the same, of directories in /dc/data that were reached only through other grants

	// Set by afterCrash.
	refused  func()
	readable map[uint64]uint64 // the same, of all nodes that were reached through a read-only grant since
}

// afterCrash is for a task whose table of writable nodes was lost. A directory that it was in, or had open, is then
// read-only for good, so refused is called when a change is refused for that reason alone.
func (g *grants) afterCrash(refused func()) {
	for grant, writable := range g.guest.Grants {
		if writable && strings.HasPrefix(grant+"/", dataName+"/") {
			g.refused, g.readable = refused, map[uint64]uint64{}
		}
	}
}

// noteReadable records the outcome of a lookup in dir, or of a grant if dir is 0, that was not writable.
func (g *grants) noteReadable(dir uint64, out *fuse.EntryOut, st fuse.Status) fuse.Status {
	if g.readable == nil || st != fuse.OK {
		return st
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.writable[out.NodeId] == 0 && (dir == 0 || g.readable[dir] > 0) {
		g.readable[out.NodeId]++
	}
	return st
}

// refuse answers a change of nodes that may not all be changed.
func (g *grants) refuse(nodes ...uint64) fuse.Status {
	g.mu.Lock()
	unknown := g.readable != nil && slices.ContainsFunc(nodes, func(id uint64) bool {
		return id != synth.RootID && id&synth.IDBit == 0 && g.writable[id] == 0 && g.readable[id] == 0
	})
	g.mu.Unlock()
	if unknown {
		g.refused()
	}
	return fuse.EROFS
}

func newGrants(d *dispatch, g *synth.Guest, writable map[uint64]uint64) *grants {
	readOnly := slices.Contains(slices.Collect(maps.Values(g.Grants)), false)
	for _, v := range g.Volumes { // the leader has found it in a grant for writing
		if !v.ReadOnly {
			writable[v.Ino]++
		}
	}
	return &grants{dispatch: d, guest: g, readOnly: readOnly, writable: writable, readDirs: map[uint64]uint64{}}
}

func (g *grants) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	parent := g.synth.Key(h.NodeId)
	prefix, onWay := strings.CutPrefix(parent, wayKey)
	writable, granted := g.guest.Grants[prefix+name]
	switch {
	case name == "." || name == "..":
		return fuse.ENOENT
	case !onWay:
		return g.noteReadable(h.NodeId, out, g.learn(g.may(h.NodeId), out, g.dispatch.Lookup(cancel, h, name, out)))
	case granted:
		return g.noteReadable(0, out, g.learn(writable, out, g.walk(cancel, *h, prefix+name, out)))
	}
	return g.synth.Lookup(cancel, h, name, out)
}

// walk looks up a path in the whole tree, as the kernel would for the task's owner.
func (g *grants) walk(cancel <-chan struct{}, h fuse.InHeader, grant string, out *fuse.EntryOut) fuse.Status {
	names := strings.Split(grant, "/")
	if names[0] != dataName {
		names = append([]string{wholeName}, names...)
	}
	// The kernel must not keep the name: it does not pass the real directories, so nothing could withdraw it.
	defer out.SetEntryTimeout(0)
	opcode := h.Opcode
	h.NodeId, h.Opcode = synth.RootID, 0 // only the last answer goes to the kernel
	for i, name := range names {
		if i == len(names)-1 {
			h.Opcode = opcode
		}
		st := fuse.EACCES
		if i == 0 || h.NodeId&synth.IDBit == 0 || g.searches(&out.Attr) { // the data service checks for itself
			st = g.dispatch.Lookup(cancel, &h, name, out)
		}
		if g.dispatch.Forget(h.NodeId, 1); st != fuse.OK {
			return st
		}
		h.NodeId = out.NodeId
	}
	return fuse.OK
}

func (g *grants) searches(dir *fuse.Attr) bool {
	bit := uint32(unix.S_IXOTH)
	if dir.Uid == g.guest.UID {
		bit = unix.S_IXUSR
	} else if dir.Gid == g.guest.GID || slices.Contains(g.guest.Groups, dir.Gid) {
		bit = unix.S_IXGRP
	}
	return g.guest.UID == 0 || dir.Mode&bit != 0
}

func (g *grants) learn(writable bool, out *fuse.EntryOut, st fuse.Status) fuse.Status {
	if st != fuse.OK || !g.readOnly {
		return st
	}
	id := out.NodeId
	writable = writable || g.synth.IsQuestion(id)
	g.mu.Lock()
	if writable {
		g.writable[id]++
	} else if out.IsDir() && id&synth.IDBit == 0 && g.writable[id] == 0 {
		g.readDirs[id]++
	}
	moved := writable && g.readDirs[id] > 0
	g.mu.Unlock()
	if data, ok := g.data.(kernelCacher); ok && moved { // what is below becomes writable by its next lookup
		data.AwaitExpiry()
		out.SetEntryTimeout(0) // the kernel counts them from now, and the daemon from before the wait
		out.SetAttrTimeout(0)
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.readDirs, id)
	}
	return st
}

func (g *grants) Forget(id, n uint64) {
	g.dispatch.Forget(id, n)
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, lookups := range [...]map[uint64]uint64{g.writable, g.readDirs, g.readable} {
		if lookups == nil {
			continue
		}
		if lookups[id] -= min(n, lookups[id]); lookups[id] == 0 {
			delete(lookups, id)
		}
	}
}

func (g *grants) may(nodes ...uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.readOnly || !slices.ContainsFunc(nodes, func(id uint64) bool { return g.writable[id] == 0 })
}

// change does a call if all nodes may be changed. out is the node that it makes, or nil.
func (g *grants) change(out *fuse.EntryOut, call func() fuse.Status, nodes ...uint64) fuse.Status {
	if !g.may(nodes...) {
		return g.refuse(nodes...)
	}
	if out == nil {
		return call()
	}
	return g.learn(true, out, call())
}

// consumerFiles change their consumer group when they are read.
var consumerFiles = []string{"next", "take", "take.json", "consume"}

func (g *grants) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	key := g.synth.Key(in.NodeId)
	consumes := strings.HasPrefix(key, "topics/") && slices.Contains(consumerFiles, path.Base(key))
	if (consumes || in.Flags&(unix.O_ACCMODE|unix.O_TRUNC) != unix.O_RDONLY) && !g.may(in.NodeId) {
		return g.refuse(in.NodeId)
	}
	return g.dispatch.Open(cancel, in, out)
}

func (g *grants) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.SetAttr(cancel, in, out) }, in.NodeId)
}

func (g *grants) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.SetXAttr(cancel, in, name, value) }, in.NodeId)
}

func (g *grants) RemoveXAttr(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.RemoveXAttr(cancel, in, name) }, in.NodeId)
}

func (g *grants) Unlink(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.Unlink(cancel, in, name) }, in.NodeId)
}

func (g *grants) Rmdir(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.Rmdir(cancel, in, name) }, in.NodeId)
}

func (g *grants) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	return g.change(nil, func() fuse.Status { return g.dispatch.Rename(cancel, in, name, newName) }, in.NodeId, in.Newdir)
}

func (g *grants) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	return g.change(out, func() fuse.Status { return g.dispatch.Mknod(cancel, in, name, out) }, in.NodeId)
}

func (g *grants) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return g.change(out, func() fuse.Status { return g.dispatch.Mkdir(cancel, in, name, out) }, in.NodeId)
}

func (g *grants) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	return g.change(out, func() fuse.Status { return g.dispatch.Link(cancel, in, name, out) }, in.NodeId, in.Oldnodeid)
}

func (g *grants) Symlink(cancel <-chan struct{}, in *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return g.change(out, func() fuse.Status { return g.dispatch.Symlink(cancel, in, target, name, out) }, in.NodeId)
}

func (g *grants) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	return g.change(&out.EntryOut, func() fuse.Status { return g.dispatch.Create(cancel, in, name, out) }, in.NodeId)
}

func (g *grants) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	return g.change(&out.EntryOut, func() fuse.Status { return g.dispatch.Tmpfile(cancel, in, out) }, in.NodeId)
}
