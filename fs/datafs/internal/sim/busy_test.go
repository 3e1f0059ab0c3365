package sim

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// More opcodes.
const opRename, opSetXattr, opFallocate, opCopyFileRange = 12, 21, 43, 47

// An activity is a call on a descriptor of the file, which is opened with some flags.
type activity struct {
	flags uint32
	call  func(*descriptor) fuse.Status
}

func emptyFile(d *descriptor) fuse.Status { return d.truncate(0) }

func writeCell(d *descriptor) fuse.Status { return d.write(0, []byte("a line\n")) }

func writeAndSync(d *descriptor) fuse.Status {
	if st := writeCell(d); !st.Ok() {
		return st
	}
	return d.fsync()
}

func readFile(d *descriptor) fuse.Status {
	_, st := d.read(pageBytes)
	return st
}

// opening makes an activity open the file for each of its calls.
func opening(flags uint32, call func(*descriptor) fuse.Status) activity {
	return activity{unix.O_RDONLY, func(d *descriptor) fuse.Status {
		d, st := d.open(d.pid, flags)
		if !st.Ok() {
			return st
		}
		defer d.close()
		return call(d)
	}}
}

func setAttr(set fuse.SetAttrInCommon) activity {
	return activity{unix.O_RDONLY, func(d *descriptor) fuse.Status {
		in := fuse.SetAttrIn{SetAttrInCommon: set}
		in.InHeader = d.header(opSetAttr, d.pid)
		return d.request(func() fuse.Status { return d.fs.SetAttr(nil, &in, &fuse.AttrOut{}) })
	}}
}

func fallocate(mode uint32) activity {
	return activity{unix.O_WRONLY, func(d *descriptor) fuse.Status {
		in := fuse.FallocateIn{InHeader: d.header(opFallocate, d.pid), Fh: d.fh, Length: 1 << 20, Mode: mode}
		return d.request(func() fuse.Status { return d.fs.Fallocate(nil, &in) })
	}}
}

func setXattr(d *descriptor) fuse.Status {
	in := fuse.SetXAttrIn{InHeader: d.header(opSetXattr, d.pid)}
	return d.request(func() fuse.Status { return d.fs.SetXAttr(nil, &in, "user.a", []byte("b")) })
}

func renameThereAndBack(d *descriptor) fuse.Status {
	in := fuse.RenameIn{InHeader: d.header(opRename, d.pid), Newdir: uint64(file.Root)}
	in.NodeId = uint64(file.Root)
	if st := d.request(func() fuse.Status { return d.fs.Rename(nil, &in, "f", "g") }); !st.Ok() {
		return st
	}
	return d.request(func() fuse.Status { return d.fs.Rename(nil, &in, "g", "f") })
}

func copyWithin(d *descriptor) fuse.Status {
	in := fuse.CopyFileRangeIn{
		InHeader: d.header(opCopyFileRange, d.pid), FhIn: d.fh, FhOut: d.fh, NodeIdOut: uint64(d.ino),
		OffOut: 1 << 20, Len: 1 << 16,
	}
	return d.request(func() fuse.Status {
		_, st := d.fs.CopyFileRange(nil, &in)
		return st
	})
}

func lockAndUnlock(d *descriptor) fuse.Status {
	if st := d.lockByte(opSetLkw, unix.F_WRLCK, 7); !st.Ok() {
		return st
	}
	return d.lockByte(opSetLk, unix.F_UNLCK, 7)
}

// commitWithoutClaim writes as the gateways do.
func commitWithoutClaim(d *descriptor) fuse.Status {
	return d.request(func() fuse.Status {
		ctx, cancel := context.WithTimeout(dc.WithPrincipal(d.t.Context(), dc.System(d.node)), dc.OpTimeout)
		defer cancel()
		_, err := d.cluster.Client(d.node).Commit(ctx, file.Commit{Ino: d.ino, Mtime: time.Now().UnixNano()})
		if err != nil {
			return fuse.EIO
		}
		return fuse.OK
	})
}

var activities = map[string]activity{
	"append":          {unix.O_WRONLY | unix.O_APPEND, writeCell},
	"write":           {unix.O_RDWR, writeCell},
	"write and sync":  {unix.O_WRONLY, writeAndSync},
	"open and append": opening(unix.O_WRONLY|unix.O_APPEND, writeCell),
	"ftruncate":       {unix.O_WRONLY, emptyFile},
	"open and empty":  opening(unix.O_WRONLY, emptyFile),
	"truncate":        setAttr(fuse.SetAttrInCommon{Valid: fuse.FATTR_SIZE, Size: 1}),
	"chmod":           setAttr(fuse.SetAttrInCommon{Valid: fuse.FATTR_MODE, Mode: 0o777}),
	"utimes":          setAttr(fuse.SetAttrInCommon{Valid: fuse.FATTR_MTIME, Mtime: 1}),
	"setxattr":        {unix.O_RDONLY, setXattr},
	"fallocate":       fallocate(0),
	"punch a hole":    fallocate(unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE),
	"copy":            {unix.O_RDWR, copyWithin},
	"rename":          {unix.O_RDONLY, renameThereAndBack},
	"read":            {unix.O_RDONLY, readFile},
	"open and read":   opening(unix.O_RDONLY, readFile),
	"lock":            {unix.O_RDWR, lockAndUnlock},
	"commit":          {unix.O_RDONLY, commitWithoutClaim},
}

// Each activity of node 1 succeeds while one or two other nodes use the file without a pause.
func TestABusyNodeStarvesNobody(t *testing.T) {
	for _, busy := range []string{
		"append", "write", "write and sync", "open and append", "ftruncate", "truncate", "chmod", "commit", "lock",
	} {
		for where, nodes := range map[string][]dc.NodeID{"one node": {2}, "two nodes": {2, 3}} {
			t.Run(busy+" on "+where, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { runBeside(t, activities[busy], nodes) })
			})
		}
	}
}

func runBeside(t *testing.T, busy activity, nodes []dc.NodeID) {
	w := newWorld(t, plan{cells: cellsPerPage}, newDice(1))
	w.makeFile()
	// repeat makes an activity's call for as long as goOn says. Errors of claims are hidden from a write, which then
	// takes as long as an operation may.
	repeat := func(name string, a activity, node dc.NodeID, pid uint32, goOn func() bool) {
		k := w.kernels[kernelName(node, false)]
		k.mu.Lock()
		defer k.mu.Unlock()
		d, st := k.open(pid, a.flags)
		for st.Ok() && goOn() {
			began := time.Now()
			st = a.call(d)
			if took := time.Since(began); took > dc.OpTimeout/5 {
				t.Errorf("%s on %s waits for %v of virtual time", name, node, took)
				break
			}
		}
		if !st.Ok() {
			t.Errorf("%s on %s: %v", name, node, st)
		}
		if d != nil {
			d.close()
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	var others sync.WaitGroup
	for _, node := range nodes {
		others.Go(func() {
			repeat("the busy call", busy, node, firstPID+uint32(node), func() bool { return ctx.Err() == nil })
		})
	}
	for name, a := range activities {
		time.Sleep(10 * time.Millisecond) // in which the others get the file back
		times := 0
		repeat(name, a, 1, firstPID, func() bool {
			times++
			return times <= 2
		})
	}
	stop()
	others.Wait()
	w.running.Wait()
}
