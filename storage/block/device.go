package block

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// Times are counted in ticks, so that a pause of the process or the machine is not taken for a disk that hangs.
const (
	tickEvery = time.Second

	slowTicks  = 2  // after which a read or a put is given up if it has somewhere else to go
	hungTicks  = 30 // after which the disk is given up
	probeTicks = 10
)

const (
	storeName = "blocks" // the directory of a store, below the node's directory or that of a disk
	ownerName = "OWNER"  // names the node that a disk belongs to
	probeName = "PROBE"  // is locked while the disk is in use, and written to see that it works
)

var (
	errMissing = errors.New("it does not hold this node's blocks; is it mounted?")
	errHung    = errors.New("it does not answer")
	errClosed  = errors.New("it is closed")
)

// A device is one opening of a disk's store. It ends for good when the disk is lost. A system call cannot be
// interrupted, so each call runs in a goroutine of its own, which its caller can leave behind.
type device struct {
	dir   string
	home  bool // the node's own disk, which is called directly: the node cannot outlive it
	store *Store
	probe *os.File
	id    uint64 // of the filesystem

	lost    chan struct{}
	suspect atomic.Bool // a call has failed since the last probe
	running sync.WaitGroup

	mu    sync.Mutex
	err   error // why it is lost
	calls map[*call]bool
}

type callKind int

const (
	readCall callKind = iota
	putCall
	patientCall // is waited for until the disk is lost
)

type call struct {
	kind  callKind
	ticks int
	slow  chan struct{}
	done  chan error
}

func newDevice(dir string) *device {
	return &device{dir: dir, lost: make(chan struct{}), calls: map[*call]bool{}}
}

// open opens the store, or creates it if that is allowed and the disk has none.
func (d *device) open(cfg Config, owner string, create bool) error {
	cfg.Dir, cfg.Fatal, cfg.further = filepath.Join(d.dir, storeName), d.lose, true
	path := filepath.Join(cfg.Dir, ownerName)
	switch found, err := os.ReadFile(path); {
	case errors.Is(err, os.ErrNotExist) && create:
		if err := claim(cfg.Dir, owner); err != nil {
			return err
		}
	case errors.Is(err, os.ErrNotExist):
		return errMissing
	case err != nil:
		return err
	case string(found) != owner+"\n":
		return fmt.Errorf("it holds the blocks of another node; remove %s to use it for this one", cfg.Dir)
	}
	var err error
	if d.probe, err = os.OpenFile(filepath.Join(cfg.Dir, probeName), os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	if err := onFile(d.probe, func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) }); err != nil {
		return fmt.Errorf("it is in use under another name or by another daemon: %w", err)
	}
	if d.store, err = Open(cfg); err != nil {
		return err
	}
	d.store.measure()
	d.id, err = filesystemOf(cfg.Dir)
	return err
}

// claim makes dir a store of owner. It must be empty, or the blocks in it would be collected as garbage.
func claim(dir, owner string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Readdirnames(1); !errors.Is(err, io.EOF) {
		return errors.Join(fmt.Errorf("%s is not empty", dir), err)
	}
	return errors.Join(f.Chmod(0o700), fsync.WriteFile(filepath.Join(dir, ownerName), []byte(owner+"\n")),
		fsync.Path(filepath.Dir(dir)))
}

func filesystemOf(dir string) (uint64, error) {
	var st syscall.Stat_t
	err := syscall.Stat(dir, &st)
	return uint64(st.Dev), err
}

// check writes to the disk, and sees that it is still at its path.
func (d *device) check() error {
	_, err := d.probe.WriteAt([]byte{0}, 0)
	if err == nil {
		err = onFile(d.probe, unix.Fdatasync)
	}
	if err != nil && diskKind(err) != dc.NoSpace {
		return err
	}
	opened, err := d.probe.Stat()
	if err != nil {
		return err
	}
	there, err := os.Stat(d.probe.Name())
	if errors.Is(err, os.ErrNotExist) || err == nil && !os.SameFile(opened, there) {
		return errMissing
	}
	return err
}

// start runs do in the background. It returns nil if the disk is lost.
func (d *device) start(kind callKind, do func() error) *call {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err != nil {
		return nil
	}
	c := &call{kind: kind, slow: make(chan struct{}), done: make(chan error, 1)}
	d.calls[c] = true
	d.running.Go(func() {
		err := do()
		if kind := dc.KindOf(err); err != nil && kind != dc.NotFound && kind != dc.NoSpace {
			d.suspect.Store(true)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.calls, c)
		c.done <- err
	})
	return c
}

// do runs a call on the disk. With dc.Unavailable it may still be running, and so it must share no memory with its
// caller that the caller uses afterwards.
func (d *device) do(kind callKind, do func() error) error {
	if d.home {
		return do()
	}
	if c := d.start(kind, do); c != nil {
		select {
		case err := <-c.done:
			return err
		case <-c.slow:
			return dc.Errorf(dc.Unavailable, "block", d.dir, "the disk is slow")
		case <-d.lost:
		}
	}
	return dc.Errorf(dc.Unavailable, "block", d.dir, "the disk is lost: %v", d.failure())
}

// tick ages the calls that are running.
func (d *device) tick() {
	d.mu.Lock()
	hung := false
	for c := range d.calls {
		if c.ticks++; c.ticks == slowTicks && c.kind <= putCall {
			close(c.slow)
		}
		hung = hung || c.ticks >= hungTicks
	}
	d.mu.Unlock()
	if hung {
		d.lose(errHung)
	}
}

// slow tells whether a call is late: any call, or only a read.
func (d *device) slow(reading bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for c := range d.calls {
		if c.ticks >= slowTicks && (!reading || c.kind == readCall) {
			return true
		}
	}
	return false
}

// lose ends the use of the disk.
func (d *device) lose(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err == nil {
		d.err = err
		close(d.lost)
	}
}

func (d *device) failure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err
}

// close waits for all calls, for as long as the disk hangs, and closes the files.
func (d *device) close() (err error) {
	d.lose(errClosed)
	if why := d.failure(); d.store != nil && !errors.Is(why, errClosed) {
		d.store.refuse(why) // by the time that its calls go on, its path may lead to another disk
	}
	d.running.Wait()
	if d.store != nil {
		err = d.store.Close()
	}
	if d.probe != nil {
		err = errors.Join(err, d.probe.Close())
	}
	return err
}
