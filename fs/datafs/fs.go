package datafs

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/longlink"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/snapshots"
	"missingos/fs/datafs/internal/twins"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
)

const (
	// In a header's Opcode, from linux/fuse.h.
	opLookup  = 1
	opGetAttr = 3
	opFsync   = 20

	flushAfter   = 2 * time.Second        // how long written data stays on this node only
	flushLook    = 500 * time.Millisecond // how often that is looked for
	flushWorkers = 4
	nameMax      = dc.MaxNameBytes
)

// Config is what the room needs.
type Config struct {
	Service Service
	Door    *synth.Door // the mount's
	Path    string      // where it will be mounted: /dc/data
	Node    dc.NodeID
	Log     *slog.Logger // default: discard
	// Auth, if set, is asked about every caller. Service must then be a [Permits].
	Auth Auth
	// Worker says that the daemon has no rights of its own, and does everything in the name of some user.
	Worker bool
	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format013 restricts Formats further. New code sets only Formats.
	Format013 *dc.Gate
	// SpillDir is a directory on a local disk, for copies of mapped pages. Default: os.TempDir.
	SpillDir string
	// Shim is the command of dc-shim. It is needed if a keeper holds the mount: see package selfcall.
	Shim *[]string
	// Inherited is what the previous daemon has left at a planned restart. Optional.
	Inherited *handover.State
	// Volumes, if set, keeps rollbacks away from exclusive volumes that are held.
	Volumes VolumeHolders
	// Cache, if set, keeps blocks of other nodes on a local disk.
	Cache diskCache
	// QuietPages lets programs that read many small files read those that have not changed lately from the kernel's
	// pages.
	QuietPages bool
}

// diskCache is the released type of Config.Cache. blockcache.Cache is one.
type diskCache interface{ blocks.Disk }

// FS serves /dc/data. It is a fuse.RawFileSystem for node ids below 1<<63, of which [file.Root] is its root.
type FS struct {
	fuse.RawFileSystem // ENOSYS for what is not here
	*shared
	Attempts // of the task that the connection belongs to
	door     *synth.Door
	req      *request.Conn
	guest    bool
	keeps    atomic.Bool // its kernel is made promises
	kernel   *kernelcache.Cache
	longLink *longlink.Link // nil: it has no long entries
	pages    pageDropper

	snapshots *snapshots.Tree
	files     Files

	fence       dc.Fence   // see synth.Guest
	volumeFiles []file.Ino // see BeginTask

	handles map[uint64]*handle // under mu, as dirs
	dirs    map[uint64]*dirHandle

	reviving  sync.Mutex
	inherited map[uint64]uint32 // see Guest; under reviving

	// Set before the first request.
	attached, takenOver bool // the latter if an earlier daemon has served the connection
	stale               map[file.Ino]losses.StaleFile
	unknownReaders      bool // a cached handle may be open that is known only from its next request on

	binding atomic.Pointer[chan struct{}] // see awaitTasks

	staleMappers staleMappers
	members      sync.Map // the *member of each database, by the file.Ino of its index
}

// shared is what all connections of a node have in common.
type shared struct {
	features
	parts

	inlinePause inlinePause

	askingSizes atomic.Bool // see tendSizes

	cfg        Config
	reclaiming atomic.Bool   // see keepClaims
	firstOpen  chan struct{} // wakes tendClaims
	deferred   deferredFiles
	hostTasks  atomic.Pointer[HostTasks]
	twinStore  twins.Store
	own        *FS // the node's own mount
	walker     pathWalker
	indexNames indexNames
	kernels    kernelcache.Set
	longLinks  *longlink.Node // see KeepLongEntries
	started    time.Time
	stopping   atomic.Bool // see PrepareUnmount
	mapsDirect atomic.Bool // the kernel lets a descriptor that bypasses its cache be mapped
	skipsFlush atomic.Bool // it obeys FOPEN_NOFLUSH, so the dropper's close does not wait for a reader's lock
	dirtyBytes atomic.Int64
	life       context.Context // ended by stop
	stop       context.CancelFunc
	done       sync.WaitGroup

	first        uint64            // handles with lower sequence numbers are those of earlier daemons
	records      *handover.Section // see KeepRecords
	restarting   atomic.Bool       // see PrepareRestart
	suspended    atomic.Bool       // the node's own mount is not served any more
	tasksAdopted chan struct{}

	mu       sync.Mutex
	recalled []file.Ino // see beginRecall
	inodes   map[file.Ino]*inode
	released sync.Cond // when one has left inodes
	last     uint64    // counts handles
}

var _ fuse.RawFileSystem = (*FS)(nil)

// New makes the room and starts its background flushing; Close ends it. Hand it to fs.Mount as Config.Data, with
// KillPriv: set-id bits are cleared by the machine.
func New(cfg Config) *FS {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Format013 != nil {
		cfg.Formats = cfg.Formats.With(dc.Format013, func() error { return cfg.Format013.Check() })
	}
	if cfg.Door == nil {
		cfg.Door = synth.NewDoor(cfg.Node, cfg.Log)
	}
	ctx, stop := context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(cfg.Node)))
	s := &shared{cfg: cfg, stop: stop, inodes: map[file.Ino]*inode{}, last: synth.FirstNumber()}
	s.features, s.released.L = featuresOf(cfg.Service), &s.mu
	s.makeParts()
	f := s.view(cfg.Door, false)
	f.firstOpen = make(chan struct{}, 1)
	f.life, f.first, f.tasksAdopted = ctx, f.last, make(chan struct{})
	f.twinStore.Dir = cfg.SpillDir
	f.own, f.started = f, time.Now()
	if cfg.Path != "" {
		f.pages.root = filepath.Dir(cfg.Path)
	}
	cfg.Service.SetKeeper(sizeKeeper{&f.kernels, f})
	if f.claims != nil {
		f.claims.SetClaimHolder(claimHolder{f})
		f.done.Go(func() { f.tendClaims(ctx) })
	}
	if locks := f.holders; locks != nil {
		locks.SetLockHolders(f.holderEnding)
	}
	f.startWriteback(ctx)
	f.done.Go(func() { f.background(ctx) })
	f.done.Go(func() { f.reportOpens(ctx) })
	f.pages.life = ctx
	f.pages.start.Do(func() { f.startThread(ctx, &f.pages.Thread) })
	if moves := f.node.Moves; moves != nil {
		f.startThread(ctx, &f.walker.Thread)
		f.done.Go(func() { f.followMoves(ctx, moves) })
	}
	return f
}

// Close publishes what has been written, as far as ctx allows, and ends the background work. The mount must be gone or
// suspended by then.
func (f *FS) Close(ctx context.Context) error {
	f.stop()
	f.done.Wait()
	if f.restarting.Load() {
		f.detachLong(longlink.SureSuccessor)
	} else {
		f.detachLong(longlink.NoSuccessor)
	}
	f.kernels.Remove(f.kernel)
	defer f.async.Close()
	if !f.restarting.Load() { // otherwise a file can still be mapped and changed
		f.losses.DismissUnmapped(scanMappings)
	}
	return f.flushAll(dc.WithPrincipal(ctx, dc.System(f.cfg.Node)), 0)
}

// Init implements fuse.RawFileSystem.
func (f *FS) Init(s *fuse.Server) {
	f.Attach(s.KernelSettings(), s.InodeNotify, false, false)
}

func (f *FS) String() string { return "datafs" }

// background publishes data that its writer keeps to itself.
func (f *FS) background(ctx context.Context) {
	tick := time.NewTicker(flushLook)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if f.dirtyBytes.Load() > 0 {
			if err := f.flushAll(ctx, flushAfter); err != nil && ctx.Err() == nil {
				f.cfg.Log.Warn("written data could not be published yet", "err", err)
			}
		}
	}
}

// reportOpens has a goroutine of its own: a group without a leader keeps a report waiting, and the files of the others must be published meanwhile.
func (f *FS) reportOpens(ctx context.Context) {
	tick := time.NewTicker(file.OpenReport)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			f.recordOpen()
			f.report(ctx)
			f.losses.Sweep(ctx, f.cfg.Service)
		}
	}
}

// report tells the leader what is open on this node.
func (f *FS) report(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, file.OpenReport)
	defer cancel()
	if err := f.cfg.Service.Report(ctx); err != nil && ctx.Err() == nil {
		f.cfg.Log.Debug("cannot report the open files to the leader", "err", err)
	}
}

// origin is the request.Origin of a connection.
type origin struct{ fs *FS }

func (o origin) Visit(ctx context.Context, h *fuse.InHeader) context.Context {
	f := o.fs
	if f.cfg.Worker && !f.guest {
		return f.walker.visit(ctx, h)
	}
	return ctx
}

func (o origin) Prepare(ctx context.Context, h *fuse.InHeader) context.Context {
	f := o.fs
	f.awaitTasks()
	if f.keeps.Load() {
		f.kernel.Heard(h)
		ctx = f.kernel.WithOrigin(ctx)
	}
	if author := f.authorOf(h.Pid); author != nil {
		ctx = file.WithAuthor(ctx, author)
	}
	if !f.fence.IsZero() {
		ctx = dc.WithFence(ctx, f.fence)
	}
	return ctx
}
