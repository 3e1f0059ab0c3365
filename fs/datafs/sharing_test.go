package datafs_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/tests/need"
)

// newSharingNode has started the threads that drop the tasks' pages. Each begins by closing its copies of the test's
// descriptors, which would wait for the write that waits for the drop.
func newSharingNode(t *testing.T) *cachingNode {
	n := newCachingNode(t)
	write(t, n.data+"/start", "text")
	for _, dir := range []string{n.task, n.holder} {
		sendAll(open(t, dir+"/start", unix.O_RDONLY|unix.O_CLOEXEC, 0))
	}
	check(t, unix.Truncate(n.data+"/start", 0))
	return n
}

// eachPair runs a test for each two connections of a node, with the path of one new file in both. anotherNode lets
// the second be on another node too.
func (n *cachingNode) eachPair(t *testing.T, anotherNode bool, name string, test func(t *testing.T, a, b string)) {
	for first, a := range n.writers() {
		for second, b := range n.writers() {
			if a == b || a == n.other || b == n.other && !anotherNode {
				continue
			}
			t.Run(name+" by "+first+" and "+second, func(t *testing.T) {
				dir := "/" + filepath.Base(t.Name())
				check(t, unix.Mkdir(n.data+dir, 0o755))
				write(t, n.data+dir+"/"+name, strings.Repeat(".", os.Getpagesize()))
				test(t, a+dir+"/"+name, b+dir+"/"+name)
			})
		}
	}
}

func (n *cachingNode) wantError(t *testing.T, text string) {
	t.Helper()
	list, err := os.ReadFile(n.Path() + "/.dc/errors")
	check(t, err)
	if !strings.Contains(string(list), text) {
		t.Errorf("the node's errors lack %q:\n%s", text, list)
	}
}

// mapShared maps two pages. Use them only through load.
func mapShared(t *testing.T, fd, protection int) []byte {
	t.Helper()
	m, err := unix.Mmap(fd, 0, 2*os.Getpagesize(), protection, unix.MAP_SHARED)
	check(t, err)
	t.Cleanup(func() { check(t, unix.Munmap(m)) })
	return m
}

// load has the kernel copy mapped bytes, so that no fault happens in Go code.
func load(t *testing.T, m []byte) string {
	t.Helper()
	to, err := unix.MemfdCreate("loaded", unix.MFD_CLOEXEC)
	check(t, err)
	defer unix.Close(to)
	if _, err := unix.Write(to, m); err != nil {
		return err.Error()
	}
	b := make([]byte, len(m))
	_, err = unix.Pread(to, b, 0)
	check(t, err)
	return string(b)
}

func TestSendfileAndMappingsSeeWhatReadSees(t *testing.T) {
	n, page := newSharingNode(t), os.Getpagesize()
	closed := func(t *testing.T, fd int) { // a close publishes to other nodes
		copied, err := unix.Dup(fd)
		check(t, errors.Join(err, unix.Close(copied)))
	}
	n.eachPair(t, true, "sendfile", func(t *testing.T, a, b string) {
		reader, writer := open(t, a, unix.O_RDONLY, 0), open(t, b, unix.O_WRONLY, 0)
		for _, at := range []int{0, page} {
			sendAll(reader)
			check(t, pwrite(writer, "new", int64(at)))
			if strings.HasPrefix(b, n.other) {
				closed(t, writer)
			}
			if got, want := sendAll(reader), readAll(reader); got != want {
				t.Errorf("after a write at %d, sendfile gives %s, and read %s", at, got, want)
			}
		}
	})
	growths := map[string]func(fd int) error{
		"write":     func(fd int) error { return pwrite(fd, "\x00", int64(page)) },
		"truncate":  func(fd int) error { return unix.Ftruncate(fd, int64(page+1)) },
		"fallocate": func(fd int) error { return unix.Fallocate(fd, 0, 0, int64(page+1)) },
	}
	for name, grow := range growths {
		n.eachPair(t, true, name, func(t *testing.T, a, b string) {
			m, writer := mapShared(t, open(t, a, unix.O_RDONLY, 0), unix.PROT_READ), open(t, b, unix.O_WRONLY, 0)
			load(t, m[:1])
			check(t, errors.Join(pwrite(writer, "B", int64(page-1)), grow(writer)))
			closed(t, writer)
			if got := load(t, m[page:page+1]) + load(t, m[page-1:page]); got != "\x00B" {
				t.Errorf("the mapping has %q", got)
			}
		})
	}
}

func TestStoresAreSeenBeforeMsync(t *testing.T) {
	n := newSharingNode(t)
	n.eachPair(t, false, "f", func(t *testing.T, a, b string) {
		check(t, unix.Truncate(a, 8*dc.MiB))
		own, other := open(t, a, unix.O_RDONLY|unix.O_CLOEXEC, 0), open(t, b, unix.O_RDWR|unix.O_CLOEXEC, 0)
		store := child(t, storePath+"="+a)
		for i, fd := range []int{own, other} {
			at := int64(3+2*i) * dc.MiB
			store(fmt.Sprint(at))
			if found, err := unix.Seek(fd, at, unix.SEEK_DATA); err != nil || found != at {
				t.Errorf("SEEK_DATA from the store at %d gives %d, %v", at, found, err)
			}
		}
		wantStart := func(fd int, want string) {
			t.Helper()
			b := make([]byte, len(want))
			if _, err := unix.Pread(fd, b, 0); err != nil || string(b) != want {
				t.Errorf("read %q, %v; want %q", b, err, want)
			}
		}
		store("0")
		wantStart(open(t, b, unix.O_RDONLY, 0), "S..")
		store("1")
		check(t, unix.Flock(other, unix.LOCK_EX))
		wantStart(other, "SS.")
		store("2")
		check(t, pwrite(other, "B", 2))
		wantAnswer(t, store("sync"), "<nil>")
		wantStart(own, "SSB")
	})
}

func TestOnlyStoresToTheSameBytesAreRefused(t *testing.T) {
	n := newSharingNode(t)
	n.eachPair(t, false, "f", func(t *testing.T, a, b string) {
		first, second := child(t, storePath+"="+a), child(t, storePath+"="+b)
		first("")
		second("1")
		first("0")
		wantAnswer(t, second("sync"), "<nil>")
		wantAnswer(t, first("sync"), `"SS", <nil>`)
		wantAnswer(t, second(""), `"SS"`)

		a, b = a+"-clash", b+"-clash"
		write(t, a, "SS..")
		first = child(t, storePath+"="+a)
		first("")
		m := mapShared(t, open(t, b, unix.O_RDWR|unix.O_CLOEXEC, 0), unix.PROT_READ|unix.PROT_WRITE)
		first("")
		storeText(t, m[2:], "A")
		wantAnswer(t, first("2 sync"), `"SS", <nil>`)
		if err := unix.Msync(m, unix.MS_SYNC); err == nil {
			t.Error("msync succeeds for a store that was lost")
		}
		if got := load(t, m[:3]); got != unix.EFAULT.Error() {
			t.Errorf("the next fault gives %q", got)
		}
		n.wantError(t, "stored to the same bytes")
		if got := load(t, mapShared(t, open(t, a, unix.O_RDWR, 0), unix.PROT_READ)[:4]); got != "SSS." {
			t.Errorf("a mapping for reading has %q", got)
		}
	})
}

// storeText is the reverse of load.
func storeText(t *testing.T, m []byte, text string) {
	t.Helper()
	from, err := unix.MemfdCreate("stored", unix.MFD_CLOEXEC)
	check(t, errors.Join(err, pwrite(from, text, 0)))
	_, err = unix.Pread(from, m[:len(text)], 0)
	check(t, errors.Join(err, unix.Close(from)))
}

func TestATaskWhoseStoresAreRefusedIsEnded(t *testing.T) {
	n := newRestartingNode(t)
	task := n.runTask(t)
	write(t, n.data+"/f", "..")
	host := child(t, storePath+"="+n.data+"/f")
	host("")
	guest := child(t, storePath+"="+task.data+"/f")
	guest("0")
	wantAnswer(t, host("0 sync"), "<nil>") // the same value, as after two increments
	n.wantLost(t, task.guest.Attempt, true)
}

func TestPresenceLocksAreRefusedOnlyIfTheIndexCannotMove(t *testing.T) {
	n := newSharingNode(t)
	const unknownLMDB = "\xde\xc0\xef\xbe"
	for _, file := range []struct {
		name, magic string
		at          int64
		want        error
	}{
		{"db-shm", ".", 128, nil},
		{"lock.mdb", unknownLMDB, 0, unix.EBUSY},
		{"db-lock", unknownLMDB, 0, unix.EBUSY},
		{"other-lock", ".", 0, nil},
		{"other", ".", 128, nil},
	} {
		n.eachPair(t, true, file.name, func(t *testing.T, a, b string) {
			writeAt(t, a, file.magic, 0)
			set := func(fd int, kind int16) error {
				return unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: file.at, Len: 1})
			}
			first, neighbour := open(t, a, unix.O_RDWR, 0), open(t, a, unix.O_RDWR, 0)
			other := open(t, b, unix.O_RDWR, 0)
			check(t, errors.Join(set(first, unix.F_WRLCK), set(first, unix.F_RDLCK), set(neighbour, unix.F_RDLCK)))
			check(t, errors.Join(set(other, unix.F_RDLCK), set(other, unix.F_UNLCK))) // no database begins so
			if err := set(other, unix.F_WRLCK); !errors.Is(err, unix.EAGAIN) {
				t.Errorf("the try to be the first: %v", err)
			}
			if err := set(other, unix.F_RDLCK); !errors.Is(err, file.want) {
				t.Errorf("the lock of another connection: %v, want %v", err, file.want)
			}
			if file.want != nil && !strings.HasPrefix(b, n.other) {
				n.wantError(t, filepath.Base(t.Name()))
			}
			check(t, errors.Join(set(first, unix.F_UNLCK), set(neighbour, unix.F_UNLCK)))
			check(t, errors.Join(set(other, unix.F_WRLCK), set(other, unix.F_RDLCK)))
			if err := set(first, unix.F_RDLCK); !errors.Is(err, file.want) {
				t.Errorf("the lock of the first after the other has taken over: %v, want %v", err, file.want)
			}
		})
	}
}

// sqliteWAL inserts a row for each line and prints the number of rows, or closes its connection. It never syncs.
const sqliteWAL = `
import sqlite3, sys
db = None
for line in sys.stdin:
    try:
        db = db or sqlite3.connect(sys.argv[1], isolation_level=None)
        db.executescript("pragma journal_mode=wal; pragma synchronous=off; create table if not exists t (x)")
        db.execute("insert into t values (1)")
        rows = db.execute("select count(*) from t").fetchall()
        if line == "close\n":
            db = db.close()
        print(rows, flush=True)
    except sqlite3.Error as e:
        print(e, flush=True)
`

func TestTwoNodesShareADatabaseInWALModeOnlyAfterTheUpgrade(t *testing.T) {
	need.Program(t, "python3")
	var finalized atomic.Bool
	gate := func(cfg *datafs.Config) {
		cfg.Formats = cfg.Formats.With(dc.Format015, func() error {
			if !finalized.Load() {
				return dc.Unsupported
			}
			return nil
		})
	}
	c := datatest.New(t, 3)
	a, _ := mountRoom(t, c.Files(1), 1, gate)
	b, _ := mountRoom(t, c.Files(2), 2, gate)
	here := converse(t, exec.Command("python3", "-c", sqliteWAL, a+"/db"))
	there := converse(t, exec.Command("python3", "-c", sqliteWAL, b+"/db"))
	wantAnswer(t, here(""), "[(1,)]")
	wantAnswer(t, there(""), "disk I/O error")
	wantAnswer(t, here("close"), "[(2,)]")
	wantAnswer(t, there("close"), "[(3,)]")
	wantAnswer(t, here(""), "[(4,)]")
	finalized.Store(true)
	wantAnswer(t, there(""), "[(5,)]")
	wantAnswer(t, here(""), "[(6,)]")
}

func TestSendfileInATaskSeesChangesAfterTheDaemonHasEnded(t *testing.T) {
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		write(t, n.other+"/f", "before")
		fd, plain := open(t, n.runTask(t).data+"/f", unix.O_RDONLY, 0), open(t, n.other+"/f", unix.O_RDONLY, 0)
		same := func() error {
			if got, want := sendAll(fd), readAll(plain); got != want {
				return fmt.Errorf("sendfile gives %s, want %s", got, want)
			}
			return nil
		}
		check(t, same())
		end(t, func() { writeAt(t, n.other+"/f", "during", 0) })
		eventually(t, same)
		writeAt(t, n.other+"/f", "after.", 0)
		check(t, same())
	})
}

func TestANodeThatIsCutOffStopsSendingOldPages(t *testing.T) {
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	write(t, b+"/f", "old")
	fd := open(t, a+"/f", unix.O_RDWR, 0)
	old := sendAll(fd)
	c.Deafen(2, true)
	writeAt(t, b+"/f", "new", 0)
	sent := make(chan string, 1)
	eventually(t, func() error {
		go func() { sent <- sendAll(fd) }()
		select {
		case got := <-sent:
			if got == old {
				return errors.New("sendfile gives the old bytes")
			}
		case <-time.After(time.Second): // it waits for the leader, as read does
			c.Deafen(2, false)
			<-sent
		}
		return nil
	})
	c.Deafen(2, false)
}

// The only writer's pages have no twins, and its claim ends without a recall.
func TestAStoreUndoesNoWriteAfterTheClaimWasLost(t *testing.T) {
	c := datatest.New(t, 3, datatest.LongLeases())
	a, b := mount(t, c, 2), mount(t, c, 1)
	t.Run("to a new leader", func(t *testing.T) {
		write(t, a+"/f", "...")
		store := child(t, storePath+"="+a+"/f")
		store("0")
		for _, g := range c.Groups {
			g.Resign()
			g.Lead()
		}
		writeAt(t, b+"/f", "B", 1)
		wantAnswer(t, store("sync"), "<nil>")
		wantContent(t, b+"/f", "SB.")
	})
	t.Run("to a partition", func(t *testing.T) {
		rest := strings.Repeat(".", os.Getpagesize()-2)
		write(t, a+"/g", ".."+rest+".")
		store := child(t, storePath+"="+a+"/g")
		store(fmt.Sprint(0, os.Getpagesize()))
		c.Deafen(2, true)
		writeAt(t, b+"/g", "B", 1)
		c.Deafen(2, false)
		if answer := store("sync"); strings.Contains(answer, "<nil>") {
			t.Errorf("the mapping process says %q, want an error", answer)
		}
		_ = syncPath(t, a+"/g") // it reports the loss too
		wantContent(t, b+"/g", ".B"+rest+"S")
	})
}

// A program of the host may check nothing, and end before its next access.
func TestAProgramOfTheHostIsKilledIfItsStoresClashWithThoseOfAnEarlierTask(t *testing.T) {
	n := newRestartingNode(t)
	task := n.runTask(t)
	write(t, n.data+"/f", "..")
	guest := child(t, storePath+"="+task.data+"/f")
	guest("")
	n.restart(t, nil) // after which the host's connection comes first in the daemon's lists
	host, killed := doomedChild(t, storePath+"="+n.data+"/f")
	host("")
	guest("")
	host("0")
	wantAnswer(t, guest("0 sync"), `"..", <nil>`)
	killed()
	n.wantLost(t, task.guest.Attempt, false)
	wantAnswer(t, guest("1 sync"), `"S.", <nil>`)
}

// Stores that a newcomer has made with one that clashes may rest on that one.
func TestNoStoreOfANewcomerCountsOnceOneHasClashed(t *testing.T) {
	n, page := newSharingNode(t), os.Getpagesize()
	write(t, n.data+"/f", strings.Repeat(".", page+1))
	first := child(t, storePath+"="+n.data+"/f")
	first("")
	m := mapShared(t, open(t, n.task+"/f", unix.O_RDWR|unix.O_CLOEXEC, 0), unix.PROT_READ|unix.PROT_WRITE)
	first("0") // it is still in the kernel when the newcomer's pages are written back
	storeText(t, m, "NN")
	storeText(t, m[page:], "N")
	if err := unix.Msync(m, unix.MS_SYNC); err == nil {
		t.Error("the newcomer's msync succeeds")
	}
	wantAnswer(t, first("sync"), `"S.", <nil>`)
	wantContent(t, n.other+"/f", "S"+strings.Repeat(".", page))
}

func TestStoresReachTheNextHolderIfAnotherProcessUnlocks(t *testing.T) {
	a, b := twoMounts(t)
	write(t, a+"/f", "..")
	store := child(t, storePath+"="+a+"/f")
	holder, next := open(t, a+"/f", unix.O_RDONLY|unix.O_CLOEXEC, 0), open(t, b+"/f", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	check(t, unix.Flock(holder, unix.LOCK_EX))
	store("0")
	check(t, errors.Join(unix.Flock(holder, unix.LOCK_UN), unix.Flock(next, unix.LOCK_SH)))
	wantContent(t, b+"/f", "S.")
}
