package client

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

const (
	cloneRenewal = file.CloneHold / 6
	cloneQueued  = 16 * file.CloneEntries // names that wait for their batches to fill
	cloneCancel  = time.Second            // how long a failed clone tries to have its remains removed early
)

// A cloning copies a tree into a staging directory (docs/design/clones.md).
type cloning struct {
	d        *Data
	staging  file.Ino
	renewed  time.Time
	snapshot file.SnapshotID // what it reads; 0 is the present state
	frozen   file.Ino        // the root of that snapshot, if it is a temporary one

	unlisted []*cloneName // directories whose copies are still empty
	batches  map[cloneBatch][]*cloneName
	queued   int
	size     file.Amount             // of what has been copied
	copied   map[file.Ino]*cloneName // by source: files with further names, and inodes that are copied in part
}

// A cloneName is a name of the new tree.
type cloneName struct {
	dir      *cloneName // nil in the staging directory's own
	name     string
	from, to file.Ino
	isDir    bool
	bytes    int64
	names    uint32 // of the source, less those that have been copied
}

// A cloneBatch tells which names can share a command: their sources are in one slot, and at most one directory is not.
type cloneBatch struct {
	slot    uint16
	foreign file.Ino
	linked  file.Ino // an earlier copy of the source, if a split has put the two in different slots
}

func (x *cloning) batchOf(n *cloneName) cloneBatch {
	batch := cloneBatch{slot: x.d.SlotOf(n.from)}
	if x.d.SlotOf(n.dir.to) != batch.slot {
		batch.foreign = n.dir.to
	}
	if first := x.copied[n.from]; first != nil && x.d.SlotOf(first.to) != batch.slot {
		batch.linked = first.to
	}
	return batch
}

// CloneTree copies a file or tree as it is at one moment, without copying its blocks. The copy appears whole or not at
// all. It takes time in proportion to the number of names and extents; each step has a deadline unless ctx has one.
func (d *Data) CloneTree(ctx context.Context, c file.TreeClone) (err error) {
	if err := d.c.cfg.Formats.Check(dc.Format012); err != nil {
		return err
	}
	source, snapshot := file.Attr{}, c.Snapshot
	if snapshot != 0 {
		source, err = d.InSnapshot(snapshot).Stat(ctx, c.Base)
	} else {
		source, snapshot, err = d.findSource(ctx, c.Base, c.Source)
	}
	if err == nil && snapshot == 0 && (source.IsDir() || source.Disk.Node != 0) {
		err = d.SyncDisks(ctx, source.Ino)
	}
	if err != nil {
		return dc.Wrap(err, "clone", c.Source)
	}
	x := &cloning{
		d: d, renewed: time.Now(), snapshot: snapshot,
		batches: map[cloneBatch][]*cloneName{}, copied: map[file.Ino]*cloneName{},
	}
	begin := &command.DataCloneTree{Step: command.DataCloneTree_STEP_BEGIN, Ino: uint64(c.Dir), Name: []byte(c.Name)}
	out, err := x.send(ctx, c.Dir, begin, 0)
	if err != nil {
		return err
	}
	x.staging = file.Ino(out.Staging)
	top := &cloneName{dir: &cloneName{name: c.Source, to: x.staging}, name: c.Name}
	top.from, top.isDir, top.names, top.bytes = source.Ino, source.IsDir(), 1, source.Allocated
	if err = x.copyTree(ctx, top); err == nil && c.Admit != nil {
		err = c.Admit(x.size)
	}
	if err = cmp.Or(err, ctx.Err()); err == nil {
		err = x.finish(ctx)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cloneCancel)
		defer cancel()
		_, _ = x.step(ctx, command.DataCloneTree_STEP_CANCEL, x.frozen) // or its hold runs out
	}
	return err
}

// finish keeps the deadline of ctx but cannot be cancelled, so that a cancelled clone has no effect.
func (x *cloning) finish(ctx context.Context) error {
	last := context.WithoutCancel(ctx)
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		last, cancel = context.WithDeadline(last, deadline)
		defer cancel()
	}
	_, err := x.step(last, command.DataCloneTree_STEP_FINISH, x.frozen)
	return err
}

func (x *cloning) copyTree(ctx context.Context, top *cloneName) error {
	if x.snapshot == 0 && !top.isDir { // one command is one moment too
		if err := x.copyNames(ctx, []*cloneName{top}); !errors.Is(err, dc.TooLarge) {
			return err
		}
	}
	if x.snapshot == 0 {
		x.frozen = top.from
		out, err := x.step(ctx, command.DataCloneTree_STEP_HOLD, x.frozen)
		if err != nil {
			return err
		}
		x.snapshot = file.SnapshotID(out.Snapshot)
	}
	err := x.copyNames(ctx, []*cloneName{top})
	for err == nil && len(x.unlisted) > 0 {
		dir := x.unlisted[len(x.unlisted)-1]
		x.unlisted = x.unlisted[:len(x.unlisted)-1]
		if err = x.list(ctx, dir); err == nil && len(x.unlisted) == 0 {
			err = x.flush(ctx)
		}
	}
	return err
}

// list queues the entries of a directory.
func (x *cloning) list(ctx context.Context, dir *cloneName) error {
	for after := ""; ; {
		if err := x.renew(ctx); err != nil {
			return err
		}
		page, err := x.d.InSnapshot(x.snapshot).List(ctx, dir.from, after, dc.MaxScanPage)
		if err != nil {
			return dc.Wrap(err, "clone", dir.source())
		}
		for _, e := range page {
			if after = e.Name; dir.from == file.Root && e.Name == file.JobsDir { // no listing shows it
				continue
			}
			n := &cloneName{dir: dir, name: e.Name, from: e.Attr.Ino, isDir: e.Attr.IsDir(), names: e.Attr.Nlink}
			n.bytes = e.Attr.Allocated
			batch := x.batchOf(n)
			x.batches[batch] = append(x.batches[batch], n)
		}
		if x.queued += len(page); x.queued >= cloneQueued {
			err = x.flush(ctx)
		}
		if err != nil || len(page) < dc.MaxScanPage {
			return err
		}
	}
}

func (x *cloning) flush(ctx context.Context) error {
	for _, names := range x.batches {
		if err := x.copyNames(ctx, names); err != nil {
			return err
		}
	}
	clear(x.batches)
	if x.queued = 0; len(x.unlisted)+len(x.copied) > file.MaxCloneMemory {
		return dc.Errorf(dc.NoSpace, "clone", "", "more than %d directories and files with several names are waiting "+
			"to be copied (MaxCloneMemory); clone the tree in parts", file.MaxCloneMemory)
	}
	return nil
}

// copyNames copies the names of one batch, in as many commands as that takes.
func (x *cloning) copyNames(ctx context.Context, names []*cloneName) error {
	for len(names) > 0 {
		if err := x.renew(ctx); err != nil {
			return err
		}
		var sent, rest []*cloneName
		var out *dcpb.DataCloneTreeReply
		// A refusal may tell of a split that divides the batch, so each attempt chooses its names.
		err := x.d.follow(ctx, names[0].from, func(ctx context.Context, g *dataGroup) (err error) {
			var step *command.DataCloneTree
			step, sent, rest = x.nextCopy(names)
			out, err = x.sendTo(ctx, g, step, 0)
			return err
		})
		if err != nil {
			return dc.Wrap(err, "clone", sent[0].source())
		}
		done := len(out.Copies)
		if out.More {
			done--
		}
		for i, ino := range out.Copies {
			sent[i].to = file.Ino(ino)
			x.note(sent[i], i < done)
		}
		names = slices.Concat(sent[done:], rest)
	}
	return nil
}

// nextCopy makes a command of some names. A file's second name must wait until the number of its copy is known.
func (x *cloning) nextCopy(names []*cloneName) (step *command.DataCloneTree, sent, rest []*cloneName) {
	step = &command.DataCloneTree{Step: command.DataCloneTree_STEP_COPY, Snapshot: uint64(x.snapshot)}
	making, batch := map[file.Ino]bool{}, x.batchOf(names[0])
	for _, n := range names {
		if len(sent) == file.CloneEntries || making[n.from] || len(sent) > 0 && x.batchOf(n) != batch {
			rest = append(rest, n)
			continue
		}
		e := &command.DataCloneEntry{From: uint64(n.from), Dir: uint64(n.dir.to), Name: []byte(n.name)}
		if first := x.copied[n.from]; first != nil {
			e.Copy, e.CopyDir = uint64(first.to), uint64(first.dir.to)
		} else {
			making[n.from] = true
		}
		step.Entries, sent = append(step.Entries, e), append(sent, n)
	}
	return step, sent, rest
}

// note takes in that a name has its copy, and remembers that for as long as another command may need it.
func (x *cloning) note(n *cloneName, complete bool) {
	first := cmp.Or(x.copied[n.from], n)
	if x.copied[n.from] = first; !complete {
		return
	}
	if first == n {
		x.size = x.size.Plus(file.Amount{Bytes: n.bytes, Files: 1})
	}
	if first.names--; n.isDir || first.names == 0 {
		delete(x.copied, n.from)
	}
	if n.isDir {
		x.unlisted = append(x.unlisted, n)
	}
}

// source gives the path of the original, for errors.
func (n *cloneName) source() string {
	if n.dir.dir == nil {
		return n.dir.name
	}
	return path.Join(n.dir.source(), n.name)
}

func (x *cloning) renew(ctx context.Context) (err error) {
	if time.Since(x.renewed) >= cloneRenewal {
		x.renewed = time.Now()
		_, err = x.step(ctx, command.DataCloneTree_STEP_HOLD, 0)
	}
	return err
}

// step sends a step that is about the staging directory.
func (x *cloning) step(
	ctx context.Context, step command.DataCloneTree_Step, frozen file.Ino,
) (*dcpb.DataCloneTreeReply, error) {
	return x.send(ctx, x.staging, &command.DataCloneTree{Step: step, Ino: uint64(x.staging)}, frozen)
}

// send has the group of an inode take a step, once. This node hears of the changes as any other does.
func (x *cloning) send(
	ctx context.Context, at file.Ino, step *command.DataCloneTree, frozen file.Ino,
) (out *dcpb.DataCloneTreeReply, err error) {
	err = x.d.follow(ctx, at, func(ctx context.Context, g *dataGroup) (err error) {
		out, err = x.sendTo(ctx, g, step, frozen)
		return err
	})
	return out, err
}

func (x *cloning) sendTo(
	ctx context.Context, g *dataGroup, step *command.DataCloneTree, frozen file.Ino,
) (out *dcpb.DataCloneTreeReply, err error) {
	now := x.d.now()
	err = g.mutate(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = c.CloneTree(ctx, &dcpb.DataCloneTreeRequest{Header: h, Step: step, Now: now, Frozen: uint64(frozen)})
		return err
	})
	return out, err
}
