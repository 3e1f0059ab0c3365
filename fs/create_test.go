package fs_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/nullfs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/tests/need"
)

// A deferring is a directory whose creations may be deferred. Tests step in by the name of a file.
type deferring struct {
	*memory
	atCreate sync.Map // of func(), called during the first CREATE that is deferred
	atCommit sync.Map // of func(context.Context) error, called before the first commit
}

func (d *deferring) KeyToCreate(_ context.Context, name string) string {
	if do, ok := d.atCreate.LoadAndDelete(name); ok {
		do.(func())()
	}
	return d.key + "/" + name
}

func (d *deferring) Create(ctx context.Context, name string, flags, mode uint32) (synth.Node, synth.Handle, error) {
	if do, ok := d.atCommit.LoadAndDelete(name); ok {
		if err := do.(func(context.Context) error)(ctx); err != nil {
			return nil, nil, err
		}
	}
	return d.memory.Create(ctx, name, flags, mode)
}

// A drainCounter counts the rounds of a drain. From the second on, no request is read.
type drainCounter struct {
	fuse.RawFileSystem
	rounds atomic.Int64
}

func (d *drainCounter) CallsMount() bool {
	d.rounds.Add(1)
	return false
}

type creators struct {
	*restarting
	dir   *deferring
	path  string
	drain *drainCounter
}

// newCreators returns a mount with a directory in which creations are being deferred.
func newCreators(t *testing.T) *creators {
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	c := &creators{restarting: newRestarting(t), dir: &deferring{memory: newMemory("d")}}
	c.drain = &drainCounter{RawFileSystem: nullfs.New(fs.DataRoot, 0)}
	c.cfg.Data, c.cfg.Rooms = c.drain, map[string]synth.Dir{"d": c.dir}
	c.restart(false, nil)
	c.path = c.m.Path() + "/d/"
	c.beginBurst()
	return c
}

func (c *creators) beginBurst() {
	var deferred atomic.Bool
	for i := 0; !deferred.Load(); i++ {
		name := rand.Text()
		c.dir.atCreate.Store(name, func() { deferred.Store(true) })
		c.must(<-c.open(name))
		if i == 1000 {
			c.Fatal("no creation is deferred")
		}
	}
}

// open creates a file and writes to it, on a thread of its own.
func (c *creators) open(name string) <-chan error {
	result, path := make(chan error, 1), c.path+name
	go func() {
		runtime.LockOSThread() // it ends with the goroutine
		fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_CLOEXEC, 0o644)
		if err == nil {
			_, err = unix.Write(fd, []byte("v"))
			err = errors.Join(err, unix.Close(fd))
		}
		result <- err
	}()
	return result
}

// hold begins an open, and returns when its commit waits for an outcome.
func (c *creators) hold(name string) (outcome chan<- error, result <-chan error) {
	entered, given := make(chan struct{}), make(chan error, 1)
	c.dir.atCommit.Store(name, func(ctx context.Context) error {
		close(entered)
		select {
		case err := <-given:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	result = c.open(name)
	<-entered
	return given, result
}

func TestEachOfManyCreatorsGetsItsOwnOutcome(t *testing.T) {
	c := newCreators(t)
	var finish []func()
	for i, kind := range []error{nil, dc.Exists, dc.OverQuota, dc.Denied, dc.NoSpace, dc.Unavailable} {
		name := fmt.Sprint("file", i)
		outcome, result := c.hold(name) // under the directory's lock, only one would get this far
		finish = append(finish, func() {
			found, listed := make(chan bool), make(chan bool)
			go func() {
				var st unix.Statx_t
				found <- unix.Statx(unix.AT_FDCWD, c.path+name, unix.AT_STATX_DONT_SYNC, 0, &st) == nil
			}()
			go func() {
				all, _ := os.ReadDir(c.path)
				listed <- slices.ContainsFunc(all, func(e os.DirEntry) bool { return e.Name() == name })
			}()
			var want error
			if kind != nil {
				want = synth.Errno(dc.KindOf(kind))
			}
			outcome <- kind
			if got := <-result; got != want {
				t.Errorf("the open got %v, want %v", got, want)
			}
			if found, listed := <-found, <-listed; found != (kind == nil) || listed != found {
				t.Errorf("with the outcome %v: found %t, listed %t", kind, found, listed)
			}
		})
	}
	var all sync.WaitGroup
	for _, f := range finish {
		all.Go(f)
	}
	all.Wait()
	c.dir.atCreate.Store("next", func() { t.Error("a creation was deferred after a failure") })
	c.must(<-c.open("next"))
}

func TestAnExclusiveCreationIsNotDeferred(t *testing.T) {
	c := newCreators(t)
	c.dir.atCreate.Store("file", func() { t.Error("it was deferred") })
	fd, err := unix.Open(c.path+"file", unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o644)
	c.must(err)
	c.must(unix.Close(fd))
}

func TestATaskDefersCreationsToo(t *testing.T) {
	c, dir := newCreators(t), t.TempDir()
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	c.must(err)
	defer unix.Close(device)
	options := fmt.Sprint("rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,fd=", device)
	c.must(unix.Mount("dc", dir, "fuse.dc", 0, options))
	guest := &synth.Guest{Grants: map[string]bool{"d": true, "other": false}}
	served, err := c.m.Serve(device, guest, nil, func(bool) error { return nil })
	c.must(err)
	defer served.Close()
	defer func() { c.must(unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH)) }()
	c.path = dir + "/d/"
	c.beginBurst()
	outcome, result := c.hold("refused")
	c.must(<-c.open("made"))
	outcome <- dc.OverQuota
	if err := <-result; err != unix.EDQUOT {
		t.Errorf("got %v, want EDQUOT", err)
	}
	until(t, "the releases", served.Idle)
}

// docs/limits.md lists this.
func TestInotifyHearsOfADeferredCreationThatFails(t *testing.T) {
	c := newCreators(t)
	events, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	c.must(err)
	defer unix.Close(events)
	_, err = unix.InotifyAddWatch(events, c.path, unix.IN_CREATE)
	c.must(err)
	outcome, result := c.hold("file")
	outcome <- dc.OverQuota
	<-result
	_, err = unix.Read(events, make([]byte, dc.KiB))
	c.must(err)
}

func TestADeferredCreationCanBeInterrupted(t *testing.T) {
	c := newCreators(t)
	_, stopHandling := signal.NotifyContext(context.Background(), unix.SIGINT)
	defer stopHandling()
	c.dir.atCommit.Store("file", func(ctx context.Context) error {
		who, _ := dc.PrincipalOf(ctx)
		_ = unix.Tgkill(os.Getpid(), int(who.PID), unix.SIGINT)
		<-ctx.Done()
		return ctx.Err()
	})
	if err := <-c.open("file"); err != unix.EINTR {
		t.Errorf("got %v, want EINTR", err)
	}
	c.want("cat "+c.path+"file", "~No such file")
}

func TestARestartBeforeADeferredCommitRepeatsTheOpen(t *testing.T) {
	for _, crash := range []bool{false, true} {
		for _, want := range []error{nil, unix.EDQUOT} {
			t.Run(fmt.Sprint(crash, want), func(t *testing.T) {
				c, entered := newCreators(t), make(chan struct{})
				c.dir.atCreate.Store("file", func() {
					close(entered)
					until(t, "the drain", func() bool { return c.drain.rounds.Load() > 1 })
				})
				result := c.open("file")
				<-entered
				c.restart(crash, func() {
					if _, err := c.dir.Lookup(t.Context(), "file"); err == nil {
						t.Error("the restart has not come between the two requests")
					}
					if want != nil {
						c.dir.atCommit.Store("file", func(context.Context) error { return dc.OverQuota })
					}
				})
				if got := <-result; got != want {
					t.Errorf("got %v, want %v", got, want)
				}
				if _, err := os.Stat(c.path + "file"); (err == nil) != (want == nil) {
					t.Errorf("stat: %v", err)
				}
			})
		}
	}
}
