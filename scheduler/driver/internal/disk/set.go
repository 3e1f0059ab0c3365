package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/unattended"
)

const (
	measureTimeout = time.Second
	// unmountTimeout bounds how long a disk that is synced delays its next holder.
	unmountTimeout = 30 * time.Second
)

// Config is what a Set needs. Only Cgroup is optional.
type Config struct {
	Shim   []string // the command of dc-shim
	Cgroup *os.File // of the mounters
	Log    *slog.Logger
	// Open opens an image as ctx's principal.
	Open func(ctx context.Context, image, token uint64) (Image, error)
	// OpenSnapshot opens an image in a snapshot as ctx's principal.
	OpenSnapshot func(ctx context.Context, image, snapshot uint64) (Snapshot, error)
	// MountFile returns a mount of a FUSE connection that is attached nowhere, and whose root is a file.
	MountFile func(connection int) (int, error)
	// Serve shows a device as that file. The descriptor stays the caller's.
	Serve func(connection int, d *Device) (Server, error)
	// Kill ends a task whose disk has failed. It does not wait.
	Kill func(task string)
}

// A Server answers a FUSE connection. fs.DeviceFile is one.
type Server interface {
	Drain(context.Context) error
	Close()
}

// A Set is the disks of a node. It is safe for concurrent use.
type Set struct {
	cfg      Config
	running  sync.WaitGroup
	life     context.Context
	end      context.CancelFunc
	stopping atomic.Bool // see Stop
	absent   atomic.Bool // the disks are with an earlier daemon or the next one

	overlayBytes atomic.Int64 // of all snapshots

	mu       sync.Mutex
	byImage  map[imageID]*Disk
	byTask   map[string][]*Disk // also those that have failed
	requests map[uint64]syncRequest
}

// NewSet returns an empty one.
func NewSet(cfg Config) *Set {
	life, end := context.WithCancel(context.Background())
	s := &Set{cfg: cfg, life: life, end: end, byImage: map[imageID]*Disk{}, byTask: map[string][]*Disk{}}
	s.requests = map[uint64]syncRequest{}
	s.absent.Store(true)
	return s
}

// A Request asks for a disk that the leader has given to a task.
type Request struct {
	Task      string
	Who       dc.Principal
	Source    string
	Image     uint64
	Snapshot  uint64 // if not 0, the image is read in this snapshot, and the fields below are not used
	SizeBytes int64  // at least
	// Attach gets a new token for the image, which fences all earlier mounts.
	Attach func(context.Context) (token uint64, _ error)
}

// Acquire blocks until a disk is mounted, and returns what its task should be told of it. The task must [Set.Leave],
// also after an error.
func (s *Set) Acquire(ctx context.Context, r Request) (_ *Disk, note string, err error) {
	d, joined := s.join(r)
	for ; !joined; d, joined = s.join(r) {
		select {
		case <-d.gone:
		case <-ctx.Done():
			return nil, "", ctx.Err()
		}
	}
	select {
	case <-d.ready:
	case <-d.device.life.Done():
		return nil, "", d.describe(d.device.err())
	case <-ctx.Done():
		return nil, "", ctx.Err()
	}
	if d.image.snapshot != 0 {
		return d, "", nil
	}
	if note, err = d.grow(ctx, r.SizeBytes); err != nil {
		return nil, "", d.describe(err)
	}
	if note = cmp.Or(note, d.note); note != "" {
		note = "disk " + d.source + ": " + note
	}
	return d, note, nil
}

// join makes a task a user of its disk, and begins to mount that if need be. It returns false, with an earlier mount of
// the image, if that has yet to go.
func (s *Set) join(r Request) (_ *Disk, joined bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return &Disk{}, false // which never goes
	}
	image := imageID{r.Image, r.Snapshot}
	d := s.byImage[image]
	if d == nil {
		d = s.addLocked(r.Source, image, r.Who)
		s.running.Go(func() { d.run(func() error { return d.mount(r) }) })
	} else if len(d.users) == 0 && d.idle == nil || d.device.err() != nil {
		return d, false
	}
	d.stopIdlingLocked()
	s.addUserLocked(d, r.Task, r.Who)
	return d, true
}

func (s *Set) addLocked(source string, image imageID, who dc.Principal) *Disk {
	d := &Disk{
		set: s, source: source, image: image, ready: make(chan struct{}), gone: make(chan struct{}),
		users: map[string]dc.Principal{}, leaving: map[string]bool{},
	}
	if image.snapshot == 0 {
		open := func(ctx context.Context) (Image, error) { return s.cfg.Open(ctx, image.ino, d.token) }
		d.device = newDevice(who, open, d.failed)
	} else {
		d.device = newDevice(who, d.openSnapshot, d.failed)
		d.device.replace, d.device.fixed = d.replaceActor, true
	}
	s.byImage[image] = d
	return d
}

func (s *Set) addUserLocked(d *Disk, task string, who dc.Principal) {
	d.users[task] = who
	d.actAsStayerLocked()
	if !slices.Contains(s.byTask[task], d) {
		s.byTask[task] = append(s.byTask[task], d)
	}
}

func (s *Set) forget(d *Disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byImage, d.image)
	close(d.gone)
}

// Count tells how many disks a task has.
func (s *Set) Count(task string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byTask[task])
}

// Sync returns nil when all that a task, which has ended, wrote to its disks is durable. Unless ctx has ended, an error
// means that a disk has failed.
func (s *Set) Sync(ctx context.Context, task string) (first error) {
	s.mu.Lock()
	disks := s.byTask[task]
	for _, d := range disks {
		d.leaving[task] = true
		d.actAsStayerLocked()
	}
	s.mu.Unlock()
	for _, d := range disks {
		if _, err := d.ask(ctx, mounter.Sync); ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			d.device.fail(err)
			first = cmp.Or(first, d.describe(err))
		}
	}
	return first
}

// Leave takes a task from its disks, and unmounts those that have no other. If ctx ends first, their next holder
// replays the journal.
func (s *Set) Leave(ctx context.Context, task string) {
	ctx, cancel := context.WithTimeout(ctx, unmountTimeout)
	defer cancel()
	var unused, actedFor []*Disk
	s.mu.Lock()
	for _, d := range s.byTask[task] {
		if d.actor == task && len(d.users) > 1 {
			actedFor = append(actedFor, d)
		}
		delete(d.users, task)
		delete(d.leaving, task)
		d.actAsStayerLocked()
		if len(d.users) == 0 && !d.idleLocked() {
			unused = append(unused, d)
		}
	}
	delete(s.byTask, task)
	s.mu.Unlock()
	for _, d := range actedFor {
		if d.works() {
			_ = d.device.Flush() // while the task still has its rights; a failure ends the disk
		}
	}
	for _, d := range unused {
		if d.works() && d.image.snapshot == 0 {
			if _, err := d.ask(ctx, mounter.Unmount); err != nil {
				s.cfg.Log.Warn("a disk was not unmounted cleanly", "source", d.source, "err", err)
			}
		}
		d.device.fail(errUnused)
	}
}

func (d *Disk) works() bool { return chans.Closed(d.ready) && d.device.err() == nil }

func (s *Set) disks() []*Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byImage))
}

// Measure returns the usage of the mounted disks by their sources. It fails those that the kernel has found damaged,
// so that they get a check.
func (s *Set) Measure() map[string]mounter.Usage {
	ctx, cancel := context.WithTimeout(context.Background(), measureTimeout)
	defer cancel()
	all := map[string]mounter.Usage{}
	for _, d := range s.disks() {
		if !d.works() || d.image.snapshot != 0 || ctx.Err() != nil {
			continue
		}
		if reply, err := d.ask(ctx, mounter.Measure); err == nil {
			all[d.source] = reply.Usage
			d.reportTrim(reply.Untrimmed)
		} else if errors.As(err, new(refusal)) {
			d.device.fail(err)
		}
	}
	return all
}

// reportTrim records how the mounter's last trim went. The failure ends with the mount.
func (d *Disk) reportTrim(problem string) {
	var err error
	if problem != "" {
		err = fmt.Errorf("%s: %s", d.source, problem)
	}
	unattended.Trims.ReportOn(d.device.life, d.set.cfg.Log, unattended.Subject{ID: d.image.ino},
		"give back the space of files that were deleted on a disk volume", err)
}
