package data

import (
	"cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A clone is built in a staging directory: the top of a tree whose removal has been ordered but is held back. Whatever
// is left in it when the hold ends is pruned like any removed tree (docs/design/clones.md).

const cloneOp = "clone"

// cloneTree always runs on a draft, so a step may fail after it has written.
func (o *operation) cloneTree(c *command.DataCloneTree) (*command.DataResult, error) {
	switch c.Step {
	case command.DataCloneTree_STEP_BEGIN:
		return o.beginClone(file.Ino(c.Ino), c.Name)
	case command.DataCloneTree_STEP_COPY:
		return o.copyEntries(c)
	}
	staging, _ := loadInode(o.tx, file.Ino(c.Ino))
	removal := loadRemoval(o.tx, file.Ino(c.Ino))
	if removal.HeldUntilMs == 0 || !IsStagingOf(staging, o.who.GetUid()) {
		return nil, CloneEnded()
	}
	removal.HeldUntilMs = 0
	switch c.Step {
	case command.DataCloneTree_STEP_HOLD:
		removal.HeldUntilMs = o.tx.Clock() + file.CloneHold.Milliseconds()
	case command.DataCloneTree_STEP_FINISH:
		if err := o.finishClone(staging, file.Ino(removal.Parent)); err != nil {
			return nil, err
		}
	}
	o.tx.Set(removalKey(inoOf(staging)), encode(removal))
	return &command.DataResult{}, nil
}

// IsStagingOf tells whether in, which may be nil, is the staging directory of a clone by that user.
func IsStagingOf(in *command.DataInode, uid uint32) bool {
	return in != nil && in.Cloner != nil && *in.Cloner == uid
}

// CloneEnded is the refusal of a step of a clone that is no longer under way.
func CloneEnded() error {
	return dc.Errorf(dc.Stale, cloneOp, "", "the clone has ended, or its node was silent for %s; run it again",
		file.CloneHold)
}

func (o *operation) beginClone(parent file.Ino, name []byte) (*command.DataResult, error) {
	dir, err := o.cloneTarget(parent, name)
	if err != nil {
		return nil, err
	}
	in := o.newInode(dir, &command.DataMake{Name: name, Mode: file.Dir})
	in.Mode, in.Nlink, in.Uid, in.Gid, in.Acl, in.DefaultAcl = file.Dir|0o700, dirLinks, 0, 0, nil, nil
	in.Parent, in.Cloner = noParent, new(o.who.GetUid())
	o.put(in)
	o.tx.Set(removalKey(inoOf(in)), encode(&command.DataRemoval{
		Parent: dir.Ino, At: in.Ino, HeldUntilMs: o.tx.Clock() + file.CloneHold.Milliseconds(),
	}))
	return answer(in), nil
}

// cloneTarget loads a directory in which the caller may create name.
func (o *operation) cloneTarget(parent file.Ino, name []byte) (*command.DataInode, error) {
	if parent == file.Root && string(name) == file.JobsDir {
		return nil, dc.Errorf(dc.NotOwner, cloneOp, file.JobsDir, "the name is reserved for the output of jobs")
	}
	dir, err := liveDir(o.tx, cloneOp, parent)
	if err != nil {
		return nil, err
	}
	if err := need(cloneOp, dir, o.who, WantWrite|WantExec, "create files in the directory"); err != nil {
		return nil, err
	}
	return dir, cmp.Or(refuseTrash(cloneOp, dir), o.checkUnused(dir, name))
}

func (o *operation) checkUnused(dir *command.DataInode, name []byte) error {
	if err := checkName(cloneOp, name); err != nil {
		return err
	}
	if _, taken := loadDentry(o.tx, inoOf(dir), name); taken {
		return dc.Errorf(dc.Exists, cloneOp, string(name), "")
	}
	return nil
}

// finishClone renames as root, because the caller can neither enter the staging directory nor move a read-only copy.
func (o *operation) finishClone(staging *command.DataInode, parent file.Ino) error {
	if _, err := o.cloneTarget(parent, staging.Name); err != nil {
		return err
	}
	o.who = nil
	_, err := o.rename(&command.DataRename{
		Parent: staging.Ino, Name: staging.Name, NewParent: uint64(parent), NewName: staging.Name,
	})
	return err
}

// loadRemoval returns an empty row if top is not being removed.
func loadRemoval(rd storage.Reader, top file.Ino) *command.DataRemoval {
	row := &command.DataRemoval{}
	if b, ok := rd.Get(removalKey(top)); ok {
		decode("removal", b, row)
	}
	return row
}

// NextRemoval finds the tree to prune after another, going round, at a time of the log's clock. If there is none, it
// returns 0 and tells whether some are held back.
func NextRemoval(rd storage.Reader, last file.Ino, clockMs int64) (top file.Ino, held bool) {
	for _, from := range []file.Ino{last, 0} {
		for next := Removals(rd, from, 1); len(next) > 0; next = Removals(rd, next[0], 1) {
			if loadRemoval(rd, next[0]).HeldUntilMs <= clockMs {
				return next[0], false
			}
			held = true
		}
	}
	return 0, held
}

// cloneAnchors gives the inodes that a step must find in its own group.
func cloneAnchors(c *command.DataCloneTree) (inos []uint64) {
	if c.Step != command.DataCloneTree_STEP_COPY {
		return []uint64{c.Ino}
	}
	for _, e := range c.Entries {
		inos = append(inos, e.From)
	}
	return inos
}
