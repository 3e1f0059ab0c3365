package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// hangsAfter is the virtual time after which a process gives up waiting for a lock or a mutex.
const hangsAfter = 5 * time.Minute

// An engine is a database's library in one process. Its methods end the process if anything fails.
type engine interface {
	open()
	// transact shows the list to see. With a number other than 0, it then commits the list with that number added.
	transact(see func(list []byte), number byte)
	close()
}

// A user is a process with one thread that has the database open.
type user struct {
	db           *database
	dice         *dice
	engine       engine
	node         dc.NodeID
	conn         *connection
	name         string
	pid          uint32 // as the daemon sees it
	id           uint32 // as it sees it; other connections have the same ones
	mortal       bool
	hurries      bool
	began, ended moment

	files []*descriptor // in the order of their opens
	index *descriptor
	held  []int64 // its robust list
}

// A death ends a process, by way of a panic.
type death struct {
	cause cause
	text  string
}

type cause int

const (
	killed cause = iota
	failedCall
	wrongState
)

func (db *database) newUser(d *dice, node dc.NodeID, task bool) *user {
	db.mu.Lock()
	defer db.mu.Unlock()
	u := &user{
		db: db, dice: d, node: node, conn: db.connections[kernelName(node, task)], id: 1,
		pid: firstPID + uint32(len(db.users)), began: db.history.now(), ended: never,
	}
	for _, other := range db.users {
		if other.conn == u.conn {
			u.id++
		}
	}
	u.name, u.engine = fmt.Sprintf("%s p%d", u.conn.name, u.id), &sqlite{user: u}
	if db.engine == "lmdb" {
		u.engine = &lmdb{user: u}
	}
	db.users = append(db.users, u)
	return u
}

// run opens the database, does some work, and closes it or dies.
func (u *user) run(work func(*user)) {
	defer u.exit()
	defer func() {
		switch end := recover().(type) {
		case nil:
		case death:
			u.db.history.note(u.name, "DIES: %s", end.text)
			u.db.checkDeath(u, end)
		default:
			panic(end)
		}
	}()
	u.db.history.note(u.name, "opens the database")
	u.engine.open()
	work(u)
	u.db.history.note(u.name, "closes the database")
	u.engine.close()
}

func (u *user) transact(writes bool) {
	var number byte
	if writes {
		number = u.db.nextNumber()
	}
	earlier := u.db.beginView()
	u.engine.transact(func(list []byte) { u.db.checkView(u, earlier, slices.Clone(list)) }, number)
	if writes {
		u.db.acknowledge(u, number)
	}
}

// exit is do_exit. Nobody hears of its errors.
func (u *user) exit() {
	for _, mutex := range u.held {
		u.db.noteRelease(u, mutex)
		u.index.enter(func() fuse.Status { return u.index.unlockMutex(mutex, u.id, true) })
	}
	for len(u.files) > 0 {
		u.close(u.files[0])
	}
	u.db.mu.Lock()
	defer u.db.mu.Unlock()
	u.ended = u.db.history.now()
}

func (u *user) die(why cause, format string, args ...any) {
	panic(death{why, fmt.Sprintf(format, args...)})
}

// compute takes some time in the middle of a transaction. The process may be killed there.
func (u *user) compute() {
	if !u.hurries && u.dice.oneIn(4) {
		u.dice.sleep(u.db.longest)
	}
	if u.mortal && u.dice.oneIn(24) {
		u.die(killed, "SIGKILL")
	}
}

// enter runs a part of the kernel.
func (k *kernel) enter(do func() fuse.Status) fuse.Status {
	k.mu.Lock()
	defer k.mu.Unlock()
	return do()
}

// must makes a call, and ends the process if that fails.
func (u *user) must(k *kernel, what string, do func() fuse.Status) {
	if u.conn.killed.Load() {
		u.die(failedCall, "the daemon has ended its task")
	}
	switch st := k.enter(do); st {
	case fuse.OK:
	case beyondEnd:
		u.die(wrongState, "SIGBUS: %s behind the end of %s", what, k.name)
	case neverWoken:
		u.die(wrongState, "%s of %s never ends", what, k.name)
	case fuse.EPERM:
		u.die(wrongState, "%s of %s: the mutex has another owner", what, k.name)
	default:
		u.die(failedCall, "%s of %s: %v", what, k.name, st)
	}
}

func (u *user) open(ino file.Ino, flags uint32) (d *descriptor) {
	k := u.conn.file(ino)
	u.must(k, "an open", func() (st fuse.Status) {
		d, st = k.open(u.pid, flags)
		return st
	})
	u.files = append(u.files, d)
	return d
}

// close ignores errors, as both engines do.
func (u *user) close(d *descriptor) {
	u.files = slices.DeleteFunc(u.files, func(o *descriptor) bool { return o == d })
	d.enter(d.close)
}

func (u *user) mmap(d *descriptor, perms string) {
	d.enter(func() fuse.Status {
		d.mmap(perms)
		return fuse.OK
	})
}

func (u *user) size(d *descriptor) (size int64) {
	u.must(d.kernel, "a stat", func() (st fuse.Status) {
		size, st = d.stat(d.pid, d.fh)
		return st
	})
	return size
}

func (u *user) truncate(d *descriptor, size int64) {
	u.must(d.kernel, "a truncation", func() fuse.Status { return d.truncate(size) })
}

func (u *user) read(d *descriptor, length int64) (data []byte) {
	u.must(d.kernel, "a read", func() (st fuse.Status) {
		data, st = d.read(length)
		return st
	})
	return data
}

func (u *user) write(d *descriptor, off int64, data []byte) {
	u.must(d.kernel, "a write", func() fuse.Status { return d.write(off, data) })
}

func (u *user) fsync(d *descriptor) { u.must(d.kernel, "an fsync", d.fsync) }

// load copies mapped bytes, which are in one page.
func (u *user) load(d *descriptor, off int64, length int) (data []byte) {
	u.must(d.kernel, "a load", func() fuse.Status {
		mapped, st := d.touch(off, false)
		data = slices.Clone(mapped[:min(length, len(mapped))])
		return st
	})
	return data
}

// store changes bytes of the index, which are in one page.
func (u *user) store(off int64, data []byte) {
	u.must(u.index.kernel, "a store", func() fuse.Status {
		mapped, st := u.index.touch(off, true)
		copy(mapped, data)
		return st
	})
}

// lock is fcntl for one byte of the index. It returns false if another process is in the way.
func (u *user) lock(opcode, kind uint32, at uint64) (granted bool) {
	u.must(u.index.kernel, "a lock", func() fuse.Status {
		st := u.index.lockByte(opcode, kind, at)
		if granted = st.Ok(); st == fuse.EAGAIN {
			return fuse.OK
		}
		return st
	})
	return granted
}

// testLock gives the kind of another process's lock on a byte of the index.
func (u *user) testLock(at uint64) (kind uint32) {
	u.must(u.index.kernel, "a test for a lock", func() (st fuse.Status) {
		kind, st = u.index.testByte(at)
		return st
	})
	return kind
}

func (u *user) lockMutex(off int64) (ownerDied bool) {
	since := u.db.history.now()
	u.must(u.index.kernel, "a wait for a mutex", func() (st fuse.Status) {
		ownerDied, st = u.index.lockMutex(off, u.id, func() bool { return u.db.sleepsInVain(u, off, since) })
		return st
	})
	u.held = append(u.held, off)
	u.db.noteHolder(u, off)
	return ownerDied
}

func (u *user) unlockMutex(off int64) {
	u.db.noteRelease(u, off)
	u.must(u.index.kernel, "an unlock", func() fuse.Status { return u.index.unlockMutex(off, u.id, false) })
	u.held = slices.DeleteFunc(u.held, func(o int64) bool { return o == off })
}
