package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// asked counts what the kernel asks of a service.
type asked struct {
	datafs.Service
	paths, blocks atomic.Int64
}

func (s *asked) Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	s.paths.Add(1)
	return s.Service.Lookup(ctx, dir, name)
}

func (s *asked) Leased(ino file.Ino) (file.Attr, time.Duration) {
	s.paths.Add(1)
	return s.Service.Leased(ino)
}

func (s *asked) ReadBlock(ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte) (int, error) {
	s.blocks.Add(1)
	return s.Service.ReadBlock(ctx, ino, id, nodes, off, dst)
}

// kernelFrom tells whether Linux has at least a version.
func kernelFrom(major, minor int) bool {
	var hasMajor, hasMinor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	_, _ = fmt.Sscanf(string(release), "%d.%d", &hasMajor, &hasMinor)
	return hasMajor*1000+hasMinor >= major*1000+minor
}

func needKernelCache(t *testing.T) {
	t.Helper()
	if !kernelFrom(5, 10) {
		t.Skip("before Linux 5.10 the kernel is promised nothing")
	}
}

// kept returns when the kernel has just answered lstat(2) of path by itself.
func (s *asked) kept(t *testing.T, path string) {
	t.Helper()
	needKernelCache(t)
	for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		before := s.paths.Load()
		_, err := os.Lstat(path)
		check(t, err)
		if s.paths.Load() == before {
			return
		}
	}
	t.Fatalf("the kernel keeps nothing of %s", path)
}

// sight is what lstat(2) tells of a path, and its errno.
func sight(path string) string {
	var st unix.Stat_t
	err := unix.Lstat(path, &st)
	return statText(&st, err)
}

// mountGuest mounts a second connection of the same node, as a task has.
func mountGuest(t *testing.T, room *datafs.FS) string {
	door := synth.NewDoor(1, nil)
	guest, leave := room.Guest(door, nil)
	m, err := fs.Mount(fs.Config{Mountpoint: filepath.Join(t.TempDir(), "dc"), Node: 1, Door: door, Data: guest, KillPriv: true})
	check(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		check(t, m.Unmount(ctx))
		leave()
	})
	return filepath.Join(m.Path(), "data")
}

func TestWhatTheKernelKeepsGoesWithEachChange(t *testing.T) {
	t.Parallel() // it mostly waits
	c := datatest.New(t, 3, datatest.LongLeases())
	s := &asked{Service: c.Client(1)}
	here, room := mountRoom(t, s, 1)
	ways := map[string]string{"this mount": here, "a task": mountGuest(t, room), "another node": mount(t, c, 2)}
	const gone = "no such file or directory"
	const cases = 30
	for i := range cases { // beforehand: a directory above that was shut would promise nothing
		check(t, os.MkdirAll(fmt.Sprint(ways["another node"], "/", i, "/sub"), 0o755))
	}
	used := 0
	fresh := func() string { used++; return fmt.Sprint("/", used-1) }
	for way, there := range ways {
		for _, tt := range []struct {
			name, want string
			change     func(t *testing.T, dir string)
		}{
			{"chmod", "mode 100600", func(t *testing.T, d string) { check(t, os.Chmod(d+"/sub/f", 0o600)) }},
			{"link", "2 links", func(t *testing.T, d string) { check(t, os.Link(d+"/sub/f", d+"/g")) }},
			{"write", "7 bytes", func(t *testing.T, d string) { write(t, d+"/sub/f", "changed") }},
			{"unlink", gone, func(t *testing.T, d string) { check(t, os.Remove(d+"/sub/f")) }},
			{"rename", gone, func(t *testing.T, d string) { check(t, os.Rename(d+"/sub/f", d+"/g")) }},
			{"rename above", gone, func(t *testing.T, d string) { check(t, os.Rename(d+"/sub", d+"/moved")) }},
			{"remove-tree", gone, func(t *testing.T, d string) {
				if way == "a task" {
					check(t, room.Files().Remove(dc.WithPrincipal(t.Context(), dc.System(1)), filepath.Base(d)+"/sub"))
				} else {
					write(t, d+"/.dc/ctl", "remove-tree sub\n")
				}
			}},
			{"rename after a creation", gone, func(t *testing.T, d string) {
				write(t, d+"/sub/other", "")
				check(t, os.Rename(d+"/sub/f", d+"/sub/g"))
			}},
			{"rename after a chmod", gone, func(t *testing.T, d string) {
				check(t, os.Chmod(d+"/sub/f", 0o600))
				check(t, os.Rename(d+"/sub/f", d+"/sub/g"))
			}},
		} {
			t.Run(tt.name+" by "+way, func(t *testing.T) {
				dir := fresh()
				write(t, there+dir+"/sub/f", "old")
				s.kept(t, here+dir+"/sub/f")
				tt.change(t, there+dir)
				if got := sight(here + dir + "/sub/f"); !strings.Contains(got, tt.want) {
					t.Errorf("got %s, want %s", got, tt.want)
				}
			})
		}
	}
	t.Run("a task's write that is not published", func(t *testing.T) {
		path := fresh() + "/log"
		fd := open(t, ways["a task"]+path, unix.O_CREAT|unix.O_WRONLY, 0o644)
		s.kept(t, here+path)
		for i := range int64(3) {
			check(t, pwrite(fd, "x", i))
			if got, want := sight(here+path), fmt.Sprint(i+1, " bytes"); !strings.Contains(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
	t.Run("a name that this kernel has moved", func(t *testing.T) {
		from, to, there := fresh(), fresh(), ways["another node"]
		write(t, here+from+"/f", "")
		s.kept(t, here+from+"/f")
		check(t, os.Rename(here+from+"/f", here+to+"/f"))
		check(t, os.Rename(there+to+"/f", there+to+"/g"))
		if got := sight(here + to + "/f"); got != gone {
			t.Errorf("got %s", got)
		}
	})
}

func TestPagesAreKeptUntilTheFileChanges(t *testing.T) {
	c := datatest.New(t, 3)
	s := &asked{Service: c.Client(1)}
	a, b := mountOf(t, s, 1), mount(t, c, 2)
	read := func() string {
		f, err := os.OpenFile(a+"/f", os.O_RDWR, 0)
		check(t, err)
		defer f.Close()
		return content(int(f.Fd()))
	}
	write(t, b+"/f", pattern(300_000))
	check(t, os.Chtimes(b+"/f", time.Unix(5, 0), time.Unix(5, 0)))
	for deadline, before := time.Now().Add(30*time.Second), int64(-1); s.blocks.Load() != before; time.Sleep(20 * time.Millisecond) {
		if before = s.blocks.Load(); time.Now().After(deadline) {
			t.Fatal("each open reads the file again")
		}
		read()
	}
	write(t, b+"/f", "changed!"+pattern(300_000-8))
	check(t, os.Chtimes(b+"/f", time.Unix(5, 0), time.Unix(5, 0))) // neither size nor time tell
	if got := read(); !strings.Contains(got, "changed!") {
		t.Errorf("got %s", got)
	}
}

func TestANodeThatIsCutOffKeepsNothingBeyondItsLease(t *testing.T) {
	t.Parallel() // it mostly waits
	c := datatest.New(t, 3, datatest.LongLeases())
	s := &asked{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, s, 2)
	write(t, a+"/f", "old")
	s.kept(t, b+"/f")
	var removed, done atomic.Bool
	var observers sync.WaitGroup
	for range 4 {
		observers.Go(func() {
			for !done.Load() {
				after := removed.Load()
				if _, err := os.Lstat(b + "/f"); after && err == nil {
					t.Error("the file is still there")
					return
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	c.Deafen(2, true)
	err := os.Remove(a + "/f")
	removed.Store(true)
	heal := time.AfterFunc(300*time.Millisecond, func() { c.Deafen(2, false) }) // or the next call would wait for its deadline
	if _, err := os.Lstat(b + "/f"); err == nil {
		t.Error("the file is still there")
	}
	heal.Stop()
	c.Deafen(2, false)
	done.Store(true)
	observers.Wait()
	check(t, err)
}

// A rung is a name whose file only grows, however it is changed: a call must not see less than the last change that had returned when it began.
type rung struct {
	name string
	size atomic.Int64
}

// climb changes the name in dir, a step at a time, in each of the ways in turn.
func (r *rung) climb(dir string, first int) error {
	path, side := dir+"/"+r.name, dir+"/side/"+r.name
	for step := range 4 {
		size := r.size.Load() + 1
		var err error
		switch (first + step) % 4 {
		case 0:
			err = os.Truncate(path, size)
		case 1:
			err = errors.Join(os.WriteFile(path+".new", make([]byte, size), 0o644), os.Rename(path+".new", path))
		case 2: // the old file stays, so that a stale name would find it
			err = errors.Join(os.WriteFile(side, make([]byte, size), 0o644), unix.Renameat2(unix.AT_FDCWD, side, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE))
		case 3:
			var f *os.File
			if f, err = os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0); err == nil {
				_, err = f.WriteString("x")
				err = errors.Join(err, f.Close())
			}
		}
		if err != nil {
			return err
		}
		r.size.Store(size)
	}
	return nil
}

func (r *rung) watch(dir string) error {
	least := r.size.Load()
	var st unix.Stat_t
	switch err := unix.Lstat(dir+"/"+r.name, &st); {
	case err == unix.ESTALE || err == unix.EINTR: // replaced during the call, and again during the kernel's second try
	case err != nil:
		return fmt.Errorf("%s/%s: %w", dir, r.name, err)
	case st.Size < least:
		return fmt.Errorf("%s/%s has %d bytes after it had %d", dir, r.name, st.Size, least)
	}
	return nil
}

// Each round has a directory of its own, as one that was shut promises nothing for a while.
func TestNodesChangeOneDirectoryWhileAllWatch(t *testing.T) {
	// A round takes half a second. The lease is so much longer that a slow machine is not mistaken for a wait.
	const lease = 10 * time.Second
	c := datatest.New(t, 3, datatest.Leases(lease))
	mounts := []string{mount(t, c, 1), mount(t, c, 2), mount(t, c, 3)}
	write(t, mounts[0]+"/first", "") // waits for a lease, which must not use up the time of the rounds
	long := 2 * time.Second
	if os.Getenv("DC_LONG") != "" {
		long = time.Minute
	}
	rounds, slow := 0, 0
	for end := time.Now().Add(long); (rounds < 4 || time.Now().Before(end)) && !t.Failed(); rounds++ {
		dir := fmt.Sprint("/", rounds)
		check(t, os.MkdirAll(mounts[0]+dir+"/side", 0o755))
		rungs := []*rung{{name: "a"}, {name: "b"}, {name: "c"}}
		for _, r := range rungs {
			write(t, mounts[0]+dir+"/"+r.name, "")
		}
		var done atomic.Bool
		var watchers, climbers, watching sync.WaitGroup
		for i := range 2 * len(mounts) {
			watching.Add(1)
			watchers.Go(func() {
				for n := 0; n < 10 || !done.Load(); n++ {
					if n == 9 {
						watching.Done()
					}
					if err := rungs[n%len(rungs)].watch(mounts[i%len(mounts)] + dir); err != nil {
						t.Error(err)
					}
					runtime.Gosched()
				}
			})
		}
		watching.Wait()
		start := time.Now()
		for i, r := range rungs {
			climbers.Go(func() {
				if err := r.climb(mounts[i]+dir, rounds+i*(rounds/4)); err != nil {
					t.Error(err)
				}
			})
		}
		climbers.Wait()
		if time.Since(start) > lease {
			slow++
		}
		done.Store(true)
		watchers.Wait()
	}
	t.Logf("%d rounds, %d of them longer than a lease", rounds, slow)
	if slow == rounds {
		t.Error("changes wait for leases to run out")
	}
}
