package datafs_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc/work"
	"missingos/tests/need"
)

// cachedBytes is large enough for a cached handle, and ends within a page.
const cachedBytes = 200_003

// A cachingNode has every kind of connection with cached handles.
type cachingNode struct {
	*countedNode
	task, holder string // /dc/data in a task, and in one with an exclusive volume
	other        string // on another node
}

func newCachingNode(t *testing.T) *cachingNode {
	t.Helper()
	needCachedHandles(t)
	c := datatest.New(t, 3, datatest.LongLeases())
	n := &cachingNode{countedNode: mountCounted(t, c.Client(1)), other: mount(t, c, 2)}
	n.task, n.holder = n.pagingTask(t, &synth.Guest{}), n.pagingTask(t, &synth.Guest{Fence: work.TaskFence(1, 0, 5)})
	return n
}

func needCachedHandles(t *testing.T) {
	t.Helper()
	if !kernelFrom(6, 6) {
		need.Missing(t, "Linux 6.6")
	}
}

type cachedReader struct {
	name, dir string
	flags     int
}

func (n *cachingNode) readers() []cachedReader {
	return []cachedReader{
		{"the node's mount", n.data, unix.O_RDONLY},
		{"a task", n.task, unix.O_RDONLY},
		{"a volume's holder", n.holder, unix.O_RDWR},
	}
}

// writers includes the connection of each reader.
func (n *cachingNode) writers() map[string]string {
	return map[string]string{
		"the node's mount": n.data, "a task": n.task, "a volume's holder": n.holder, "another node": n.other,
	}
}

// openAgain opens a file for the second time, which gives a cached handle.
func openAgain(t *testing.T, path string, flags int) int {
	t.Helper()
	check(t, unix.Close(openOnce(t, path, flags)))
	return open(t, path, flags, 0)
}

// startDroppers has each connection drop pages once. The thread for that begins by closing its copies of the test's
// descriptors, which takes seconds once hundreds are open.
func (n *cachingNode) startDroppers(t *testing.T) {
	write(t, n.other+"/first", pattern(cachedBytes))
	for _, r := range n.readers() {
		n.warm(t, openAgain(t, r.dir+"/first", r.flags))
	}
	writeAt(t, n.other+"/first", "changed", 0)
}

// warm returns when a descriptor is read from the kernel's pages, without any request.
func (n *cachingNode) warm(t *testing.T, fd int) {
	t.Helper()
	n.costs(t, 0, func() { content(fd) })
}

// readAll describes what a descriptor reads.
func readAll(fd int) string {
	b := make([]byte, 2*cachedBytes)
	n, err := unix.Pread(fd, b, 0)
	return fmt.Sprintf("%d bytes with the checksum %x, %v", n, crc32.ChecksumIEEE(b[:max(n, 0)]), err)
}

// sendAll is readAll with sendfile(2).
func sendAll(fd int) string {
	to, err := unix.MemfdCreate("sent", unix.MFD_CLOEXEC)
	if err != nil {
		return err.Error()
	}
	defer unix.Close(to)
	if _, err := unix.Sendfile(to, fd, new(int64), 2*cachedBytes); err != nil {
		return err.Error()
	}
	return readAll(to)
}

// mapStart describes the start of a new mapping. The kernel copies it, so that no fault happens in Go code.
func mapStart(fd int) string {
	m, err := unix.Mmap(fd, 0, 16, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return err.Error()
	}
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return err.Error()
	}
	b := make([]byte, len(m))
	if _, err = unix.Write(pipe[1], m); err == nil {
		_, err = unix.Read(pipe[0], b)
	}
	return fmt.Sprintf("%q, %v", b, errors.Join(err, unix.Munmap(m), unix.Close(pipe[0]), unix.Close(pipe[1])))
}

func TestCachedHandlesSeeEachChangeAtOnce(t *testing.T) {
	n, plain := newCachingNode(t), t.TempDir()
	old := []unix.Timeval{{Sec: 5}, {Sec: 5}}
	changes := []struct {
		name  string
		flags int
		make  func(fd int) error
	}{
		{"an overwrite that keeps the time", 0, func(fd int) error {
			return errors.Join(pwrite(fd, "changed", 3), unix.Futimes(fd, old))
		}},
		{"an append", unix.O_APPEND, func(fd int) error { return pwrite(fd, "appended", 0) }},
		{"a truncation", 0, func(fd int) error { return unix.Ftruncate(fd, 5) }},
		{"a rewrite", unix.O_TRUNC, func(fd int) error { return pwrite(fd, strings.Repeat("r", cachedBytes), 0) }},
		{"a hole", 0, func(fd int) error {
			const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
			return errors.Join(unix.Fallocate(fd, punch, 2, 9000), unix.Futimes(fd, old))
		}},
	}
	looks := map[string]func(fd int) string{
		"read": readAll, "mmap": mapStart, "sendfile": sendAll,
		"lseek": func(fd int) string { return fmt.Sprint(unix.Seek(fd, 0, unix.SEEK_END)) },
	}
	type cell struct {
		name string
		fd   int
		maps bool // the kernel makes no check
		run  func(*testing.T) (got, want string)
	}
	n.startDroppers(t)
	var cells []cell
	for _, r := range n.readers() {
		for writer, dir := range n.writers() {
			for _, c := range changes {
				for how, look := range looks {
					name := fmt.Sprintf("/%s by %s, %s by %s", c.name, writer, how, r.name)
					for _, top := range []string{n.other, plain} {
						write(t, top+name, pattern(cachedBytes))
						check(t, unix.Utimes(top+name, old))
					}
					changed := func(t *testing.T, path string, seen int) string {
						fd := openOnce(t, path, unix.O_WRONLY|c.flags)
						check(t, errors.Join(c.make(fd), unix.Close(fd)))
						return look(seen)
					}
					fd := openAgain(t, r.dir+name, r.flags)
					unchecked := how == "mmap" || how == "sendfile"
					cells = append(cells, cell{name, fd, unchecked, func(t *testing.T) (string, string) {
						return changed(t, dir+name, fd), changed(t, plain+name, open(t, plain+name, r.flags, 0))
					}})
					content(fd)
				}
			}
		}
	}
	for _, c := range cells {
		n.warm(t, c.fd)
	}
	compare := func(c cell) {
		t.Run(c.name[1:], func(t *testing.T) {
			if got, want := c.run(t); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	// A change waits only a second for a mapping, so those take turns. The others wait together, with their
	// attributes cached again, in a number whose pages a busy machine drops within dc.OpTimeout.
	var all sync.WaitGroup
	running := make(chan struct{}, 24)
	for _, c := range cells {
		if !c.maps {
			running <- struct{}{}
			all.Go(func() { content(c.fd); compare(c); <-running })
		}
	}
	all.Wait()
	for _, c := range cells {
		if c.maps {
			compare(c)
		}
	}
}

func TestAFileThatIsReadOnceFillsNoPages(t *testing.T) {
	n := newCachingNode(t)
	write(t, n.other+"/f", pattern(cachedBytes))
	fd := open(t, n.data+"/f", unix.O_RDONLY, 0)
	for range 5 {
		before := n.requests.Load()
		if readAll(fd); n.requests.Load() == before {
			t.Fatal("the first descriptor reads from the kernel's pages")
		}
	}
}

func TestPagesAreKeptOverOpensAndAfterWrites(t *testing.T) {
	n := newCachingNode(t)
	write(t, n.other+"/f", pattern(cachedBytes))
	for _, r := range n.readers() {
		n.costs(t, 0, func() {
			fd := openOnce(t, r.dir+"/f", r.flags)
			content(fd)
			check(t, unix.Close(fd))
		})
	}
	for _, dir := range []string{n.data, n.holder} {
		fd := open(t, dir+"/f", unix.O_RDWR, 0)
		check(t, errors.Join(pwrite(fd, "written", 0), unix.Fsync(fd)))
		n.warm(t, fd)
	}
}

// Each line has its number. A read must show all lines that were published before it began, and no zeros.
func TestCachedHandlesOfAGrowingFileSeeNoZerosAndNoOldEnd(t *testing.T) {
	n := newCachingNode(t)
	for writer, dir := range n.writers() {
		t.Run("written by "+writer, func(t *testing.T) {
			name := "/" + writer
			write(t, n.other+name, pattern(cachedBytes))
			var published atomic.Int64
			var done atomic.Bool
			var readers errgroup.Group
			published.Store(cachedBytes)
			var fds []int
			for _, r := range n.readers() {
				fds = append(fds, openAgain(t, r.dir+name, unix.O_RDONLY), openAgain(t, r.dir+name, unix.O_RDONLY))
			}
			for _, fd := range fds {
				n.warm(t, fd)
			}
			for _, fd := range fds {
				readers.Go(func() error { return followEnd(fd, &published, &done) })
			}
			log := open(t, dir+name, unix.O_WRONLY|unix.O_APPEND, 0)
			var err error
			for i := 0; i < 150 && err == nil; i++ {
				if err = pwrite(log, "line\n", 0); err == nil && dir == n.other {
					err = unix.Fsync(log)
				}
				published.Add(5)
			}
			done.Store(true)
			check(t, errors.Join(readers.Wait(), err))
		})
	}
}

// A long read is still under way when the file grows. It reaches the last page before the kernel's own drop would.
func TestALongReadOfACachedHandleSeesNoZerosAtTheEnd(t *testing.T) {
	const size = 16<<20 + 3
	n := newCachingNode(t)
	write(t, n.other+"/f", pattern(size))
	for _, r := range n.readers()[:2] {
		fd, log := openAgain(t, r.dir+"/f", unix.O_RDONLY), open(t, n.other+"/f", unix.O_WRONLY|unix.O_APPEND, 0)
		began, done := make(chan struct{}), make(chan struct{})
		var reader errgroup.Group
		reader.Go(func() error {
			defer close(began)
			for b := make([]byte, size+4096); ; {
				select {
				case began <- struct{}{}:
				case <-done:
					return nil
				default:
				}
				if got, err := unix.Pread(fd, b, 0); err != nil || got < size || b[got-1] == 0 {
					return fmt.Errorf("%s has read %d bytes, of which the last is zero: %v", r.name, got, err)
				}
			}
		})
		var err error
		for i := 0; i < 15 && err == nil; i++ {
			<-began
			<-began // all pages are cached again
			err = errors.Join(pwrite(log, "line\n", 0), unix.Fsync(log))
		}
		close(done)
		check(t, errors.Join(reader.Wait(), err))
	}
}

// followEnd reads the end of a file until done, and in between has its size refreshed as `ls -l` would.
func followEnd(fd int, published *atomic.Int64, done *atomic.Bool) error {
	for b, i := make([]byte, 8192), 0; !done.Load(); i++ {
		from := published.Load() - 100
		n, err := unix.Pread(fd, b, from)
		if err != nil || n < 100 || bytes.IndexByte(b[:n], 0) >= 0 {
			return fmt.Errorf("read %q at 100 bytes before the end: %v", b[:max(n, 0)], err)
		}
		if i%3 == 0 {
			if err := unix.Fstat(fd, new(unix.Stat_t)); err != nil {
				return err
			}
		}
		runtime.Gosched()
	}
	return nil
}

func TestCachedHandlesNeverReadAnOlderOverwrite(t *testing.T) {
	n := newCachingNode(t)
	for writer, dir := range n.writers() {
		name := "/" + writer
		write(t, n.other+name, string(make([]byte, 64*os.Getpagesize())))
		var published atomic.Uint64
		var done atomic.Bool
		var readers errgroup.Group
		var fds []int
		for _, r := range n.readers() {
			fds = append(fds, openAgain(t, r.dir+name, unix.O_RDONLY), openAgain(t, r.dir+name, unix.O_RDONLY))
		}
		const at = 100_000
		for _, fd := range fds {
			readers.Go(func() error {
				for b := make([]byte, 8); !done.Load(); runtime.Gosched() {
					want := published.Load()
					if _, err := unix.Pread(fd, b, at); err != nil || binary.BigEndian.Uint64(b) < want {
						return fmt.Errorf("read %x after %s wrote %x: %v", b, writer, want, err)
					}
				}
				return nil
			})
		}
		fd := open(t, dir+name, unix.O_WRONLY, 0)
		var err error
		for i := uint64(1); i <= 150 && err == nil; i++ {
			if _, err = unix.Pwrite(fd, binary.BigEndian.AppendUint64(nil, i), at); err == nil && dir == n.other {
				err = unix.Fsync(fd)
			}
			published.Store(i)
		}
		done.Store(true)
		check(t, errors.Join(readers.Wait(), err))
	}
}

func TestAHoldersThreadReadsItsOwnWriteWhileOthersUseThePage(t *testing.T) {
	n := newCachingNode(t)
	write(t, n.data+"/f", string(make([]byte, 4096)))
	store := child(t, storePath+"="+n.holder+"/f")
	countInRecords(t, n.holder+"/f", unix.O_WRONLY, func() { store("100") })
}

// The only writer keeps no twins, so its pages must be written back before anybody else writes.
func TestAStoreOfTheOnlyWriterUndoesNoLaterWrite(t *testing.T) {
	n := newCachingNode(t)
	for mapper, mapped := range map[string]string{"the node's mount": n.data, "a volume's holder": n.holder} {
		for writer, dir := range n.writers() {
			name := fmt.Sprintf("/mapped by %s, written by %s", mapper, writer)
			write(t, n.other+name, "....")
			ask := child(t, storePath+"="+mapped+name)
			ask("0")
			writeAt(t, dir+name, "B", 1)
			wantAnswer(t, ask("2 sync"), "<nil>")
			wantContent(t, n.other+name, "SBS.")
		}
	}
}

func TestCachedHandlesSeeChangesAfterTheDaemonHasEnded(t *testing.T) {
	needCachedHandles(t)
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		change := func(text string) {
			writeAt(t, n.other+"/f", text, 0)
			check(t, backdate(n.other+"/f"))
		}
		write(t, n.other+"/f", pattern(cachedBytes))
		change("before")
		holder := n.runGuest(t, &synth.Guest{Fence: work.TaskFence(2, 0, 5)})
		fds := []int{
			openAgain(t, n.data+"/f", unix.O_RDONLY), openAgain(t, n.runTask(t).data+"/f", unix.O_RDONLY),
			open(t, holder.data+"/f", unix.O_RDWR, 0),
		}
		wantStart := func(want string) {
			t.Helper()
			for i, fd := range fds {
				for range 3 { // so that the kernel caches the attributes, if it may
					check(t, unix.Fstat(fd, new(unix.Stat_t)))
				}
				b := make([]byte, len(want))
				if _, err := unix.Pread(fd, b, 0); err != nil || string(b) != want {
					t.Errorf("descriptor %d reads %q, %v; want %q", i, b, err, want)
				}
			}
		}
		wantStart("before")
		end(t, func() { change("during") })
		wantStart("during")
		change("after.")
		wantStart("after.")
	})
}

func TestAHoldersStoresOutliveTheDaemon(t *testing.T) {
	needCachedHandles(t)
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		write(t, n.other+"/f", "....")
		holder := n.runGuest(t, &synth.Guest{Fence: work.TaskFence(1, 0, 5)})
		ask := child(t, storePath+"="+holder.data+"/f")
		ask("0 sync")
		ask("1")
		end(t, nil)
		wantAnswer(t, ask("2 sync"), "<nil>")
		wantContent(t, n.other+"/f", "SSS.")
		n.wantLost(t, holder.guest.Attempt, false)
	})
}
