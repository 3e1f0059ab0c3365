package data

import (
	"fmt"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// Commands of [FirstVersion] keep their meaning for ever. [Version] is what commands about files are proposed in; [LockVersion] is for what keeps account of
// locks, [TreeVersion] for the removal of trees, repairs and purges, [SpreadVersion] for all that is between groups, [PlannerVersion] for the planner's switch and spreading,
// [CompactVersion] for compaction and commits with times, [WritebackVersion] for settings and delegations.
const (
	FirstVersion   = 1
	Version        = 2
	LockVersion    = 3
	TreeVersion    = 4
	SpreadVersion  = 5
	PlannerVersion = 6
	CompactVersion = 7

	WritebackVersion = 8
	newest           = WritebackVersion
)

// Needs is the lowest version that c means the same in.
func Needs(c *command.DataCommand) uint32 {
	if c.Discard != nil || c.GetExpire() != nil {
		return WritebackVersion
	}
	if c.GetCompact() != nil || c.GetCommit().GetTimes() != nil {
		return CompactVersion
	}
	if len(c.Loans) > 0 {
		return SpreadVersion
	}
	switch op := c.Op.(type) {
	case *command.DataCommand_Configure, *command.DataCommand_Delegate, *command.DataCommand_Batch,
		*command.DataCommand_Undelegate, *command.DataCommand_CloneTree:
		return WritebackVersion
	case *command.DataCommand_CatalogStep, *command.DataCommand_SnapshotList, *command.DataCommand_Pin,
		*command.DataCommand_DropVersions:
		return WritebackVersion
	case *command.DataCommand_Relayout:
		return WritebackVersion
	case *command.DataCommand_Spread:
		if op.Spread.Planned {
			return PlannerVersion
		}
		return SpreadVersion
	case *command.DataCommand_Lend, *command.DataCommand_Settle, *command.DataCommand_Recall, *command.DataCommand_Settled,
		*command.DataCommand_Leave, *command.DataCommand_Arrive, *command.DataCommand_Split:
		return SpreadVersion
	case *command.DataCommand_Planner:
		return PlannerVersion
	case *command.DataCommand_LockEpoch, *command.DataCommand_LockSession:
		return LockVersion
	case *command.DataCommand_Prune, *command.DataCommand_Repair:
		return TreeVersion
	case *command.DataCommand_Unlink:
		if op.Unlink.Tree {
			return TreeVersion
		}
	case *command.DataCommand_Clone:
		return 2
	case *command.DataCommand_Make:
		if op.Make.Slot != nil {
			return SpreadVersion
		}
		if op.Make.Nameless {
			return 2
		}
	}
	return FirstVersion
}

// Orphaned is emitted when an inode has lost its last name: it can be purged once nobody has it open or, if it is the top of a tree, pruned.
type Orphaned struct{ Ino file.Ino }

// Touched is emitted for a command that wrote inodes: they, and the names in those that are directories, may have changed.
type Touched struct {
	Request uint64 // of the command
	Inos    []file.Ino
}

// Machine applies [command.DataCommand]. It has no state of its own.
type Machine struct{}

// New makes a machine.
func New() storage.Machine { return Machine{} }

var _ storage.Machine = Machine{}

// Apply executes one command; its result is a command.DataResult.
func (Machine) Apply(tx storage.Tx, body []byte) ([]byte, error) { return applyCommand(tx, body, nil) }

func applyCommand(tx storage.Tx, body []byte, changes *changeRecorder) ([]byte, error) {
	c := &command.DataCommand{}
	if err := command.Unmarshal(body, c); err != nil {
		panic(fmt.Sprintf("data: command does not decode: %v", err))
	}
	if c.Version < FirstVersion || c.Version > newest {
		panic(fmt.Sprintf("data: command of version %d, this build knows %d", c.Version, newest))
	}
	counted := &quotaTx{Tx: tx}
	o := newOperation(counted, c)
	o.changes, counted.share = changes, &o.share
	run := o.whole
	if o.share.Spread() || len(o.delegations) > 0 || c.GetCloneTree() != nil {
		run = o.among
	}
	res, err := run(c)
	if err != nil {
		return nil, err
	}
	counted.finish()
	if len(o.touched) > 0 {
		tx.Emit(Touched{c.Request, o.touched})
	}
	return encode(res), nil
}

// An operation is one command being applied. Changes to usage and block rows are gathered and written by finish.
type operation struct {
	tx      storage.Tx
	version uint32
	new013  bool // DataCommand.Format_013
	new014  bool // DataCommand.Format_014; each change of a batch has its own
	who     *command.DataCaller
	now     int64
	usage   *command.DataUsage
	before  command.DataUsage
	blocks  blockRows
	touched []file.Ino
	changes *changeRecorder // nil unless somebody watches
	share   Share
	draft   *draft // tx, if the command may reach into other groups

	discard     *command.DataDiscard // of the change that is running
	trashSeq    uint64               // in a batch, of the next directory that it makes for the trash
	wantedNames [][]byte             // see Lack.Names

	delegations Delegations
	under       uint64              // the delegation whose batch this is
	holds       func(file.Ino) bool // tells the inodes of that delegation; nil outside a batch and a [Copy]
}

func newOperation(tx storage.Tx, c *command.DataCommand) *operation {
	return &operation{
		tx: tx, version: c.Version, who: c.GetCaller(), now: c.GetNow(), share: LoadShare(tx),
		delegations: LoadDelegations(tx), new013: c.Format_013,
	}
}

// whole runs c and writes what was gathered.
func (o *operation) whole(c *command.DataCommand) (*command.DataResult, error) {
	o.tx = o.versioning(c)
	res, err := o.run(c)
	if err == nil {
		o.finish()
	}
	return res, err
}

func (o *operation) run(c *command.DataCommand) (*command.DataResult, error) {
	o.discard, o.trashSeq, o.new014 = c.Discard, c.TrashSeq, c.Format_014
	switch op := c.Op.(type) {
	case *command.DataCommand_Make:
		return o.makeFile(op.Make)
	case *command.DataCommand_Link:
		return o.link(op.Link)
	case *command.DataCommand_Unlink:
		return o.unlink(op.Unlink)
	case *command.DataCommand_Rename:
		return o.rename(op.Rename)
	case *command.DataCommand_SetAttr:
		return o.setAttr(op.SetAttr)
	case *command.DataCommand_Commit:
		return o.commit(op.Commit)
	case *command.DataCommand_Append:
		return o.append(op.Append)
	case *command.DataCommand_SetXattr:
		return o.setXattr(op.SetXattr)
	case *command.DataCommand_RemoveXattr:
		return o.removeXattr(op.RemoveXattr)
	case *command.DataCommand_Purge:
		return o.purge(op.Purge)
	case *command.DataCommand_Prune:
		return o.prune(op.Prune)
	case *command.DataCommand_Expire:
		return o.expire(op.Expire)
	case *command.DataCommand_TrashUse:
		return o.trashUse(op.TrashUse)
	case *command.DataCommand_RaiseFences:
		o.raiseFences(op.RaiseFences.Fences)
		return &command.DataResult{}, nil
	case *command.DataCommand_Repair:
		return o.repair(op.Repair)
	case *command.DataCommand_Forget:
		return o.forget(op.Forget)
	case *command.DataCommand_Relocate:
		return o.relocate(op.Relocate)
	case *command.DataCommand_Relayout:
		return o.relayoutSeveral(op.Relayout)
	case *command.DataCommand_Clone:
		return o.clone(op.Clone)
	case *command.DataCommand_CloneTree:
		return o.cloneTree(op.CloneTree)
	case *command.DataCommand_Disk:
		return o.changeDisk(op.Disk)
	case *command.DataCommand_LockEpoch:
		return o.lockEpoch()
	case *command.DataCommand_LockSession:
		return o.lockSession(op.LockSession)
	case *command.DataCommand_Spread:
		return o.spread(op.Spread)
	case *command.DataCommand_Lend:
		return o.lend(op.Lend)
	case *command.DataCommand_Settle:
		return o.settle(op.Settle)
	case *command.DataCommand_Recall:
		return o.recall(op.Recall)
	case *command.DataCommand_Settled:
		return o.settled(op.Settled)
	case *command.DataCommand_Leave:
		return o.leave(op.Leave)
	case *command.DataCommand_Arrive:
		return o.arrive(op.Arrive)
	case *command.DataCommand_Split:
		return o.split(op.Split)
	case *command.DataCommand_Planner:
		return o.planner(op.Planner)
	case *command.DataCommand_Compact:
		return o.compact(op.Compact)
	case *command.DataCommand_CatalogStep:
		return o.catalogStep(op.CatalogStep)
	case *command.DataCommand_SnapshotList:
		return o.snapshotList(op.SnapshotList)
	case *command.DataCommand_Pin:
		return o.pin(op.Pin)
	case *command.DataCommand_DropVersions:
		return o.dropVersions(op.DropVersions)
	case *command.DataCommand_Configure:
		return o.configure(op.Configure)
	case *command.DataCommand_Delegate:
		return o.delegate(op.Delegate)
	case *command.DataCommand_Batch:
		return o.batch(op.Batch)
	case *command.DataCommand_Undelegate:
		return o.undelegate(op.Undelegate)
	}
	panic(fmt.Sprintf("data: unknown command %T", c.Op))
}

// space gives the group's usage, to be changed in place.
func (o *operation) space() *command.DataUsage {
	if o.usage == nil {
		o.usage = loadUsage(o.tx)
		o.before = command.DataUsage{Inodes: o.usage.Inodes, Bytes: o.usage.Bytes, Seq: o.usage.Seq}
	}
	return o.usage
}

func (o *operation) finish() {
	o.blocks.write(o.tx)
	if u := o.usage; u != nil && (u.Inodes != o.before.Inodes || u.Bytes != o.before.Bytes || u.Seq != o.before.Seq) {
		o.tx.Set(usageKey(), encode(u))
	}
}

func (o *operation) put(in *command.DataInode) {
	o.touched = append(o.touched, inoOf(in))
	o.tx.Set(inodeKey(inoOf(in)), encode(in))
}

// touch notes a change of a directory's entries.
func (o *operation) touch(dir *command.DataInode) {
	dir.Mtime, dir.Ctime = o.now, o.now
	dir.Version++
}

// answer gives the part of an inode that callers want back: without content, so that remembered results stay small.
func answer(in *command.DataInode) *command.DataResult {
	return &command.DataResult{Inode: Bare(in)}
}

// Bare copies an inode without name, target and inline content.
func Bare(in *command.DataInode) *command.DataInode {
	return &command.DataInode{
		Layout: in.Layout,
		Ino:    in.Ino, Mode: in.Mode, Nlink: in.Nlink, Uid: in.Uid, Gid: in.Gid, Rdev: in.Rdev, Size: in.Size, Allocated: in.Allocated,
		Atime: in.Atime, Mtime: in.Mtime, Ctime: in.Ctime, Btime: in.Btime, Parent: in.Parent, Version: in.Version,
		Trash: in.Trash, TrashAgeNs: in.TrashAgeNs,
		XattrBytes: in.XattrBytes, Extents: in.Extents, Listed: HasACL(in), Settings: in.Settings,
		Quotas: in.Quotas, ImageUid: in.ImageUid, ImageGid: in.ImageGid, Disk: in.Disk,
	}
}
