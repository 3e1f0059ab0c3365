package restore

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/block"
	"missingos/storage/edit"
	"missingos/storage/machine/data"
	"missingos/storage/machine/job"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/lock"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

// maxWriters bounds the blocks that are compressed and written at a time.
const maxWriters = 8

// A Target is the directory of the new node.
type Target interface {
	// ShardDir and BlocksDir return where a group's rows and the blocks belong.
	ShardDir(g dc.GroupID) string
	BlocksDir() string
	// Found creates the new cluster's identity, and returns the encoded first command of its meta group.
	Found(ctx context.Context, first dc.NodeID) ([]byte, error)
	// Seed makes the node the only voter of a group whose shard is durable at an entry.
	Seed(g dc.GroupID, at storage.Mark) error
}

// A Result tells what a restore has changed.
type Result struct {
	Floor       uint64   // all later revisions and fencing tokens are greater
	StoppedJobs []string // in name order
	LostSecrets []string // whose keys the backup does not have, in name order
	Enforce     bool     // the cluster is in mode enforce

	MissingBlocks int // see backup.Manifest; of a salvaged backup, also the damaged ones

	DamagedGroups []string // that have lost rows
	Losses        int      // how often [Options.Report] was called
}

// Check tells why a backup cannot be restored by this program, which has the given version, at this time.
func Check(b *backup.Backup, version string, now time.Time) error {
	op := "restore backup " + b.ID
	if b.Path != "" {
		return dc.Errorf(dc.Invalid, op, "", "it has only %s, not a whole cluster; use `dcctl backup restore`", b.Path)
	}
	theirs, known := dc.ParseVersion(b.Version)
	if ours, release := dc.ParseVersion(version); known && release && ours.Before(theirs) {
		return dc.Errorf(dc.Unsupported, op, "",
			"it was made by version %s and this is %s; restore it with that version or a later one", b.Version, version)
	}
	if len(b.Groups) == 0 || b.Groups[0].ID != dc.MetaGroup {
		return dc.Errorf(dc.Corrupt, op, "", "it does not have the group meta")
	}
	// A log's clock cannot go back, and a log refuses requests that are much older than its clock.
	if made := latest(b, now); made.Sub(now) > dc.DedupeWindow/2 {
		return dc.Errorf(dc.Invalid, op, "", "it was made at %s, but this machine's clock says %s; set the clock",
			made.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}

// latest returns now, or the clock of a group of the backup if that is later.
func latest(b *backup.Backup, now time.Time) time.Time {
	for _, g := range b.Groups {
		if clock := time.UnixMilli(g.Clock); clock.After(now) {
			now = clock
		}
	}
	return now
}

// The most that the disk needs beyond the content: for a block's header and alignment, and a row's entry in a table.
const (
	blockOverhead = 4*dc.KiB + 512
	rowOverhead   = 32
)

// DiskBytes returns the space that the rows of a restored backup take, and its blocks if none of them compress.
func DiskBytes(b *backup.Backup) (rows, blocks uint64) {
	for _, g := range b.Groups {
		rows += uint64(g.Rows.Bytes) + uint64(g.Rows.Count)*rowOverhead
	}
	return rows, uint64(b.BlockBytes) + uint64(b.BlockCount)*blockOverhead
}

type restorer struct {
	backup *backup.Backup
	target Target
	done   *atomic.Int64

	now      time.Time
	node     dc.NodeID
	nodeName string
	blocks   *block.Store
	result   Result

	missing map[file.BlockID]bool // while a slot moves, two groups have its blocks

	deferBlocks bool

	// Only [Salvage] sets these.
	imported bool
	gaps     map[dc.GroupID]storage.Gaps
	report   edit.Report
	volumes  *volumeGuard

	lostSources, lostLocals bool // records of the jobs group
}

// Run writes the content of a backup that has passed [Check] into t. It adds the bytes of rows and blocks to done as
// it reads them. It fails with dc.NoSpace if the blocks leave no room for the rows and reserveBytes. After an error, t
// holds nothing of use.
func Run(ctx context.Context, b *backup.Backup, t Target, reserveBytes uint64, done *atomic.Int64) (Result, error) {
	return (&restorer{backup: b, target: t, done: done}).run(ctx, reserveBytes)
}

// RunRows is [Run] without the blocks. Their rows name [file.InBackup], and the cluster records that it is unfinished.
func RunRows(ctx context.Context, b *backup.Backup, t Target, reserveBytes uint64, done *atomic.Int64) (Result, error) {
	return (&restorer{backup: b, target: t, done: done, deferBlocks: true}).run(ctx, reserveBytes)
}

func (r *restorer) run(ctx context.Context, reserveBytes uint64) (_ Result, err error) {
	b, t := r.backup, r.target
	r.missing = map[file.BlockID]bool{}
	r.readClock()
	if err := r.group(ctx, b.Groups[0]); err != nil {
		return Result{}, err
	}
	rowBytes, _ := DiskBytes(b)
	if r.imported {
		rowBytes = 0
	}
	r.blocks, err = block.Open(block.Config{
		Dir: t.BlocksDir(), Node: r.node, ReserveBytes: int64(reserveBytes + rowBytes),
		Compress: func() bool { return true },
	})
	if err != nil {
		return Result{}, err
	}
	defer func() {
		if cerr := r.blocks.Close(); err == nil {
			err = cerr
		}
	}()
	if err := r.storeBlocks(ctx); err != nil {
		return Result{}, err
	}
	r.readClock() // the old cluster may have run until now
	for _, g := range b.Groups[1:] {
		if err := r.group(ctx, g); err != nil {
			return Result{}, err
		}
	}
	slices.Sort(r.result.StoppedJobs)
	return r.result, nil
}

// readClock sets the time and the floor. A machine's clock that is behind the backup's does not lower the floor: the
// backup may be of a cluster that has just been restored, whose counters have used up the floor's margin.
func (r *restorer) readClock() {
	r.now = time.Now()
	r.result.Floor = dc.CounterFloor(latest(r.backup, r.now))
}

func (r *restorer) storeBlocks(ctx context.Context) error {
	if r.deferBlocks {
		return nil
	}
	writers, ctx := errgroup.WithContext(ctx)
	writers.SetLimit(min(runtime.GOMAXPROCS(0), maxWriters))
	all := func(file.BlockID, int) (bool, error) { return true, nil }
	err := r.backup.SomeBlocks(ctx, all, func(id file.BlockID, content []byte) error {
		own := block.Borrow(len(content))
		copy(*own, content)
		writers.Go(func() error {
			defer block.GiveBack(own)
			r.done.Add(int64(len(*own)))
			return r.blocks.Put(id, 0, *own)
		})
		return ctx.Err()
	}, r.skipDamage)
	if cause := writers.Wait(); cause != nil {
		return cause
	}
	return err
}

func (r *restorer) skipDamage(damage error) error {
	if r.backup.Salvaging() {
		return nil
	}
	return fmt.Errorf("%w; --salvage restores all but the damaged blocks", damage)
}

// group restores one group.
func (r *restorer) group(ctx context.Context, g backup.Group) error {
	dir := r.target.ShardDir(g.ID)
	rows := func(put func(key []byte, meta byte, value []byte) error) error {
		return r.backup.Rows(ctx, g.ID, func(row cut.Row) error {
			r.done.Add(int64(len(row.Key) + len(row.Value)))
			return put(row.Key, row.Meta, row.Value)
		})
	}
	if !r.imported {
		if err := r.importRows(ctx, g, rows); err != nil {
			return err
		}
	}
	e, err := edit.Open(dir, r.now.UnixMilli())
	if err != nil {
		return err
	}
	r.adapt(ctx, e, g.Kind)
	raiseFences(e, r.result.Floor)
	at := e.Shard.Mark()
	if err := e.Close(); err != nil {
		return fmt.Errorf("restore group %s of backup %s: %w", g.Name, r.backup.ID, err)
	}
	return r.target.Seed(g.ID, at)
}

func (r *restorer) importRows(ctx context.Context, g backup.Group, rows storage.RowSource) error {
	return storage.Import(ctx, r.target.ShardDir(g.ID), storage.Mark{Index: g.Index, Term: g.Term}, g.Clock, rows)
}

// adapt changes a group's rows for the new cluster.
func (r *restorer) adapt(ctx context.Context, e *edit.Editor, kind string) {
	switch floor := r.result.Floor; kind {
	case dc.KindMeta:
		r.found(ctx, e)
	case dc.KindLock:
		lock.Restore(e, floor)
	case dc.KindJobs:
		r.guardVolumes(e)
		r.result.StoppedJobs = job.Restore(e, floor)
	case dc.KindKV:
		kv.Restore(e, floor)
	case dc.KindTopic:
		topic.Restore(e, floor)
	case dc.KindData:
		if r.deferBlocks {
			r.leaveBlocks(ctx, e)
		} else {
			data.Restore(e, r.node, func(l file.Location) error { return cmp.Or(r.checkBlock(l), ctx.Err()) })
		}
	default:
		e.Fail(dc.Errorf(dc.Unsupported, "", "", "this version of dcd cannot restore groups of kind %q", kind))
	}
}

// checkBlock accepts the lack of as many blocks as the backup has reported, or of any if it is salvaged.
func (r *restorer) checkBlock(l file.Location) error {
	if size, ok := r.blocks.Size(l.Block); ok && size == l.Bytes {
		return nil
	}
	if r.imported && l.Block.Node == 0 { // it stands for lost extents, which have been reported
		return nil
	}
	r.missing[l.Block] = true
	r.result.MissingBlocks = len(r.missing)
	if int64(len(r.missing)) > r.backup.MissingBlocks && !r.backup.Salvaging() {
		return dc.Errorf(dc.Corrupt, "", "", "a file needs block %s, which the backup does not have", l.Block)
	}
	return nil
}

// found makes meta that of a new cluster. Its node gets the next id, since the ids of the old nodes remain in the
// names of blocks and the records of jobs.
func (r *restorer) found(ctx context.Context, e *edit.Editor) {
	e.View(func(rd storage.Reader) {
		var groups []dc.GroupID
		for g := range meta.Groups(rd) {
			groups = append(groups, dc.GroupID(g.Id))
		}
		same := func(id dc.GroupID, g backup.Group) bool { return id == g.ID }
		old, ok := meta.Cluster(rd)
		if r.node = dc.NodeID(old.LastNode + 1); !ok || !slices.EqualFunc(groups, r.backup.Groups, same) {
			e.Fail(dc.Errorf(dc.Corrupt, "", "", "the backup does not have the groups that its cluster had"))
		}
	})
	if e.Err() != nil {
		return
	}
	init, err := r.target.Found(ctx, r.node)
	e.Fail(err)
	meta.Restore(e, init)
	if r.deferBlocks {
		e.Do(func(tx storage.Tx) { meta.SetRestoring(tx, r.backup.Cluster+"/"+r.backup.ID) })
	}
	keys, err := r.backup.OpenSecretKeys()
	e.Fail(err)
	r.result.LostSecrets = meta.RestoreSecretKeys(e, keys)
	e.View(func(rd storage.Reader) {
		r.result.Enforce = meta.Auth(rd).Enforce
		for n := range meta.Nodes(rd) {
			if dc.NodeID(n.Id) == r.node {
				r.nodeName = n.Name
			}
		}
	})
}

// fencesPerEntry bounds the work of one entry of raiseFences.
const fencesPerEntry = 1024

// raiseFences makes a group refuse the fencing tokens of the old cluster. It would otherwise accept the last one that
// it has seen of each lock, although nobody holds that lock any more.
func raiseFences(e *edit.Editor, floor uint64) {
	var locks []string // at most dc.MaxFences
	e.View(func(rd storage.Reader) {
		for f := range storage.Fences(rd, "") {
			locks = append(locks, f.Lock)
		}
	})
	for some := range slices.Chunk(locks, fencesPerEntry) {
		e.Do(func(tx storage.Tx) {
			for _, name := range some {
				tx.Fence(dc.Fence{Lock: name, Token: floor})
			}
		})
	}
}
