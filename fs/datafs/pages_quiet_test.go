package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// quietBytes is small, and ends within the second page.
const quietBytes = 5003

func quietPages(cfg *datafs.Config) { cfg.QuietPages = true }

// A quietNode has a mount and a task, and the file "scanned".
type quietNode struct {
	*countedNode
	task, other string
	claims      atomic.Int64
}

func newQuietNode(t *testing.T, options ...func(*datafs.Config)) *quietNode {
	t.Helper()
	needCachedHandles(t)
	n := &quietNode{}
	count := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataClaimRequest); ok {
			n.claims.Add(1)
		}
		return deliver(ctx)
	}
	c := datatest.New(t, 3, datatest.LongLeases(), datatest.Through(count))
	n.countedNode, n.other = mountCounted(t, c.Client(1), options...), mount(t, c, 2)
	n.task = n.pagingTask(t, &synth.Guest{})
	write(t, n.other+"/scanned", "")
	return n
}

func (n *quietNode) readers() map[string]string {
	return map[string]string{"host": n.data, "task": n.task}
}

func awaitQuiet(t *testing.T, path string) {
	t.Helper()
	st := stat(t, path)
	for a := (file.Attr{Mode: file.Regular, Ctime: st.Ctim.Nano()}); !kernelcache.Quiet(a, time.Now()); {
		time.Sleep(10 * time.Millisecond)
	}
}

// scanAndOpen opens a file as a thread that has just closed many others.
func scanAndOpen(t *testing.T, dir, name string) int {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for range pagecache.ScanFrom + 4 { // the last releases may be late
		check(t, unix.Close(openOnce(t, dir+"/scanned", unix.O_RDONLY)))
	}
	return openOnce(t, dir+name, unix.O_RDONLY)
}

// hasPages tells whether the kernel has the first page of a file.
func hasPages(t *testing.T, fd int) bool {
	t.Helper()
	m, err := unix.Mmap(fd, 0, 1, unix.PROT_READ, unix.MAP_PRIVATE)
	check(t, err)
	var resident [1]byte
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&m[0])), 1, uintptr(unsafe.Pointer(&resident)))
	if check(t, unix.Munmap(m)); errno != 0 {
		t.Fatal(errno)
	}
	return resident[0]&1 != 0
}

// openQuiet gives a descriptor whose open has kept the kernel's pages. The caller closes it.
func openQuiet(t *testing.T, dir, name string) (fd int) {
	t.Helper()
	awaitQuiet(t, dir+name)
	eventually(t, func() error {
		if fd = scanAndOpen(t, dir, name); hasPages(t, fd) {
			return nil
		}
		content(fd)
		return errors.Join(errors.New("the open has kept no pages"), unix.Close(fd))
	})
	return fd
}

func TestQuietSmallFilesCostNoReadAndNoClaim(t *testing.T) {
	n := newQuietNode(t, quietPages)
	write(t, n.other+"/f", pattern(quietBytes))
	want := content(open(t, n.other+"/f", unix.O_RDONLY, 0))
	for reader, dir := range n.readers() {
		check(t, unix.Close(openQuiet(t, dir, "/f")))
		eventually(t, func() error { // a file that is open at a look gets a claim, which lasts for a second
			reads, claims := n.reads.Load(), n.claims.Load()
			fd := scanAndOpen(t, dir, "/f")
			if got := content(fd); got != want {
				t.Errorf("%s reads %s, want %s", reader, got, want)
			}
			check(t, unix.Close(fd))
			if reads, claims = n.reads.Load()-reads, n.claims.Load()-claims; reads+claims > 0 {
				return fmt.Errorf("%s: %d READs and %d claims, want none", reader, reads, claims)
			}
			return nil
		})
	}

	// These files have no claim left from an earlier open.
	const files = 20
	for i := range files {
		write(t, fmt.Sprint(n.other, "/", i), pattern(quietBytes))
	}
	awaitQuiet(t, fmt.Sprint(n.other, "/", files-1))
	before := n.claims.Load()
	for i := range 2 * files {
		fd := scanAndOpen(t, n.data, fmt.Sprint("/", i%files))
		content(fd)
		check(t, unix.Close(fd))
	}
	if got := n.claims.Load() - before; got > files/2 {
		t.Errorf("%d claims for %d files, want hardly any", got, files)
	}
}

func TestOtherSmallFilesBypassThePages(t *testing.T) {
	n, off := newQuietNode(t, quietPages), newQuietNode(t)
	check(t, errors.Join(unix.Mkdir(n.other+"/tree", 0o755), ctl(n.other+"/tree", "writeback on")))
	for _, path := range []string{off.other + "/f", n.other + "/tree/f", n.other + "/held", n.other + "/f"} {
		write(t, path, pattern(quietBytes))
	}
	awaitQuiet(t, n.other+"/f")
	bypasses := func(n *quietNode, fd int) bool {
		defer unix.Close(fd)
		content(fd)
		before := n.reads.Load()
		content(fd)
		return n.reads.Load() > before
	}
	wantBypass := func(what string, n *quietNode, name string) {
		t.Helper()
		for range 3 {
			if !bypasses(n, scanAndOpen(t, n.data, name)) {
				t.Errorf("%s: a descriptor reads from the kernel's pages", what)
			}
		}
	}
	if !bypasses(n, scanAndOpen(t, n.data, "/f")) {
		t.Error("the first scan of a file fills the kernel's pages")
	}
	wantBypass("without QuietPages", off, "/f")
	wantBypass("with write-back", n, "/tree/f")
	open(t, n.task+"/held", unix.O_RDONLY, 0)
	wantBypass("a file that is held open", n, "/held")
}

func TestQuietSmallFilesShowEachChangeAtOnce(t *testing.T) {
	n, plain := newQuietNode(t, quietPages), t.TempDir()
	old := []unix.Timeval{{Sec: 5}, {Sec: 5}}
	through := func(flags int, change func(fd int) error) func(string) error {
		return func(path string) error {
			fd := openOnce(t, path, unix.O_WRONLY|flags)
			return errors.Join(change(fd), unix.Futimes(fd, old), unix.Close(fd))
		}
	}
	other := strings.Repeat("r", quietBytes)
	const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	changes := map[string]func(path string) error{
		"an overwrite": through(0, func(fd int) error { return pwrite(fd, "changed", 3) }),
		"an append":    through(unix.O_APPEND, func(fd int) error { return pwrite(fd, "appended", 0) }),
		"a rewrite":    through(unix.O_TRUNC, func(fd int) error { return pwrite(fd, other, 0) }),
		"a hole":       through(0, func(fd int) error { return unix.Fallocate(fd, punch, 2, 4500) }),
		"a truncation": func(path string) error { return unix.Truncate(path, 5) },
		"a replacement": func(path string) error {
			write(t, path+".new", "another file")
			return unix.Rename(path+".new", path)
		},
	}
	var cases []func()
	add := func(name, readerDir, writerDir string, change func(string) error, held bool) {
		for _, top := range []string{n.other, plain} {
			write(t, top+name, pattern(quietBytes))
			check(t, unix.Utimes(top+name, old))
		}
		see := func(fd int, reader, writer string) string {
			if !held {
				check(t, unix.Close(fd))
			}
			if check(t, change(writer+name)); !held {
				fd = scanAndOpen(t, reader, name)
			}
			defer unix.Close(fd)
			return fmt.Sprint(sendAll(fd), "; ", mapStart(fd), "; ", readAll(fd)) // only the last makes the kernel ask
		}
		cases = append(cases, func() {
			n.files.EndQuietRest()
			n.lastGuest.EndQuietRest()
			got := see(openQuiet(t, readerDir, name), readerDir, writerDir)
			if want := see(openOnce(t, plain+name, unix.O_RDONLY), plain, plain); got != want {
				t.Errorf("%s: got %s, want %s", name[1:], got, want)
			}
		})
	}
	write(t, plain+"/scanned", "")
	for reader, readerDir := range n.readers() {
		for writer, writerDir := range map[string]string{"host": n.data, "task": n.task, "another node": n.other} {
			for what, change := range changes {
				name := fmt.Sprintf("/%s by %s, %s", what, writer, reader)
				add(name+" opens again", readerDir, writerDir, change, false)
				add(name+" has it open", readerDir, writerDir, change, true)
			}
		}
	}
	for _, run := range cases {
		run()
	}
}

// TestQuietSmallFilesShowEachChangeAtOnce begins with this case only in some runs.
func TestTheFirstDropOfATaskComesBeforeAnotherNodesChangeReturns(t *testing.T) {
	n := newQuietNode(t, quietPages)
	write(t, n.other+"/f", pattern(quietBytes))
	fd := openQuiet(t, n.task, "/f")
	defer unix.Close(fd)
	writer := open(t, n.other+"/f", unix.O_WRONLY, 0)
	check(t, errors.Join(pwrite(writer, "changed", 3), unix.Fsync(writer)))
	if got, want := sendAll(fd), readAll(fd); got != want {
		t.Errorf("sendfile gives %s, want %s", got, want)
	}
}

// doorAuth is a changingAuth that also checks open descriptors.
type doorAuth struct{ *changingAuth }

func (a doorAuth) Identify(p dc.Principal) dc.Principal { return p }
func (a doorAuth) Changed() <-chan struct{}             { return nil }

func (a doorAuth) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return a.Authorize(p, verb, path)
}

func TestAQuietHandleIsCheckedAfterAChangeOfThePolicy(t *testing.T) {
	auth := &changingAuth{}
	n := newQuietNode(t, quietPages, func(cfg *datafs.Config) { cfg.Auth = doorAuth{auth} })
	write(t, n.other+"/f", pattern(quietBytes))
	dir := fmt.Sprint("/proc/self/fd/", open(t, n.data, unix.O_PATH, 0))
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	check(t, unix.Setfsuid(1234)) // root would count as the daemon
	defer func() { check(t, unix.Setfsuid(0)) }()
	fd := openQuiet(t, dir, "/f")
	defer unix.Close(fd)
	auth.closed.Store(true)
	defer auth.closed.Store(false)
	auth.generation.Add(1)
	time.Sleep(kernelcache.KeptMost)
	if _, err := unix.Pread(fd, make([]byte, 1), 0); err != unix.EACCES {
		t.Errorf("read: %v, want EACCES", err)
	}
}

// The file is quiet again by the next open, and has its old size and time.
func TestKeptPagesOfASmallFileDoNotOutlastAChange(t *testing.T) {
	n := newQuietNode(t, quietPages)
	write(t, n.other+"/f", "before")
	check(t, backdate(n.other+"/f"))
	for _, dir := range n.readers() {
		check(t, unix.Close(openQuiet(t, dir, "/f")))
	}
	writeAt(t, n.other+"/f", "after.", 0)
	check(t, backdate(n.other+"/f"))
	awaitQuiet(t, n.other+"/f")
	want := readAll(open(t, n.other+"/f", unix.O_RDONLY, 0))
	for reader, dir := range n.readers() {
		fd := scanAndOpen(t, dir, "/f")
		if got := sendAll(fd); got != want {
			t.Errorf("%s: got %s, want %s", reader, got, want)
		}
		check(t, unix.Close(fd))
	}
}

func TestQuietHandlesSeeChangesAfterTheDaemonHasEnded(t *testing.T) {
	needCachedHandles(t)
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		write(t, n.other+"/scanned", "")
		write(t, n.other+"/f", "before")
		check(t, backdate(n.other+"/f"))
		write(t, n.other+"/g", "before")
		check(t, backdate(n.other+"/g"))
		fds := map[string]int{"/f": openQuiet(t, n.data, "/f"), "/g": openQuiet(t, n.runTask(t).data, "/g")}
		change := func(text string) {
			for name := range fds {
				writeAt(t, n.other+name, text, 0)
				check(t, backdate(n.other+name))
			}
		}
		wantText := func(want string) {
			for name, fd := range fds {
				if got := content(fd); !strings.Contains(got, want) {
					t.Errorf("%s reads %s, want %q", name, got, want)
				}
			}
		}
		end(t, func() { change("during") })
		wantText("during")
		change("after.")
		wantText("after.")
		for _, fd := range fds {
			check(t, unix.Close(fd))
		}
	})
}
