package data

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// CatalogChanged is emitted by data/0 when the other groups may have something to hear about snapshots.
type CatalogChanged struct{}

func catalogKey() []byte { return key(kindCatalog, 0) }

func recordKey(root uint64, name []byte) []byte {
	return append(inoKey(kindCatalog, file.Ino(root), len(name)), name...)
}

// LoadCatalog reads the state of the catalog of snapshots, which only data/0 has.
func LoadCatalog(rd storage.Reader) *command.DataCatalog {
	c := &command.DataCatalog{}
	if b, ok := rd.Get(catalogKey()); ok {
		decode("catalog", b, c)
	}
	return c
}

// Snapshots lists the snapshots of an inode by name, hidden ones too. Inode 0 stands for all inodes.
func Snapshots(rd storage.Reader, root file.Ino) []*command.DataSnapshot {
	if root == 0 {
		return scanSnapshots(rd, after(catalogKey(), catalogKey()))
	}
	return scanSnapshots(rd, prefix(recordKey(uint64(root), nil)))
}

// FindSnapshot reads one record of the catalog, or returns dc.NotFound.
func FindSnapshot(rd storage.Reader, root file.Ino, name []byte) (*command.DataSnapshot, error) {
	if len(name) <= dc.MaxNameBytes {
		if s := decodeSnapshot(rd.Get(recordKey(uint64(root), name))); s != nil {
			return s, nil
		}
	}
	return nil, dc.Errorf(dc.NotFound, "", string(name), "the directory has no such snapshot; see .dc/snapshots")
}

// CatalogList gives the list that the groups should have. While a snapshot is pending, that is the list that begins it.
func CatalogList(rd storage.Reader) *command.DataSnapshotList {
	c, all := LoadCatalog(rd), Snapshots(rd, 0)
	list := &command.DataSnapshotList{Revision: c.Revision}
	if c.Pending != nil {
		list.Revision, all = c.Pending.Id, append(all, c.Pending)
	}
	for _, s := range all {
		list.All = append(list.All, &command.DataSnapshot{Id: s.Id, Root: s.Root, LastSeq: s.LastSeq})
	}
	slices.SortFunc(list.All, func(a, b *command.DataSnapshot) int { return cmp.Compare(a.Id, b.Id) })
	return list
}

// catalogStep checks no permissions, because the directory may be in another group. The leader has done that.
func (o *operation) catalogStep(step *command.DataCatalogStep) (_ *command.DataResult, err error) {
	c := LoadCatalog(o.tx)
	switch step.Step {
	case command.DataCatalogStep_STEP_BEGIN:
		err = o.beginSnapshot(c, step.Snapshot)
	case command.DataCatalogStep_STEP_COMMIT:
		err = o.commitSnapshot(c, step.Revision)
	case command.DataCatalogStep_STEP_ABORT:
		c.Revision, c.Pending = c.Revision+1, nil
	case command.DataCatalogStep_STEP_DROP:
		if _, err = FindSnapshot(o.tx, file.Ino(step.Snapshot.Root), step.Snapshot.Name); err == nil {
			o.dropSnapshot(c, step.Snapshot)
		}
	case command.DataCatalogStep_STEP_PUBLISHED:
		if c.Revision == step.Revision {
			c.Published, c.Changed = c.Revision, nil
		}
	}
	if err != nil {
		return nil, err
	}
	o.tx.Set(catalogKey(), encode(c))
	o.tx.Emit(CatalogChanged{})
	return &command.DataResult{Epoch: c.Revision}, nil
}

func (o *operation) beginSnapshot(c *command.DataCatalog, s *command.DataSnapshot) error {
	const op = "snapshot"
	if !file.HiddenSnapshot(string(s.Name)) || len(s.Name) > dc.MaxNameBytes {
		if err := checkName(op, s.Name); err != nil {
			return err
		}
	}
	if _, taken := o.tx.Get(recordKey(s.Root, s.Name)); taken {
		return dc.Errorf(dc.Exists, op, string(s.Name), "the directory already has a snapshot of that name")
	}
	all := Snapshots(o.tx, 0)
	if len(all) >= file.MaxSnapshots {
		return dc.Errorf(dc.NoSpace, op, string(s.Name), "the cluster has %d snapshots, the limit; drop some", len(all))
	}
	own := slices.DeleteFunc(all, func(other *command.DataSnapshot) bool { return other.Owner != s.Owner })
	if s.Owner != 0 && len(own) >= file.MaxUserSnapshots {
		return dc.Errorf(dc.NoSpace, op, string(s.Name),
			"the directories of user %d have %d snapshots, the limit; drop some", s.Owner, len(own))
	}
	revise(c, s)
	s.Id, c.Pending = c.Revision, s
	return nil
}

// commitSnapshot gives the pending snapshot its name. Its root is pinned, and it has begun in every group.
func (o *operation) commitSnapshot(c *command.DataCatalog, id uint64) error {
	s, listed := c.Pending, decodeSnapshot(o.tx.Get(listedKey(id)))
	if s.GetId() != id || listed == nil {
		return dc.Errorf(dc.Conflict, "snapshot", "", "another leader has cancelled it")
	}
	s.LastSeq, c.Pending, c.Published = listed.LastSeq, nil, id
	if !file.HiddenSnapshot(string(s.Name)) {
		c.Changed = slices.DeleteFunc(c.Changed, func(dir uint64) bool { return dir == s.Root })
	}
	o.tx.Set(recordKey(s.Root, s.Name), encode(s))
	return nil
}

func (o *operation) dropSnapshot(c *command.DataCatalog, s *command.DataSnapshot) {
	o.tx.Delete(recordKey(s.Root, s.Name))
	revise(c, s)
}

// revise begins the revision in which s comes or goes.
func revise(c *command.DataCatalog, s *command.DataSnapshot) {
	c.Revision++
	if !file.HiddenSnapshot(string(s.Name)) && !slices.Contains(c.Changed, s.Root) {
		c.Changed = append(c.Changed, s.Root)
	}
}

// skippedRevisions is how many revisions of the catalog a forced recovery allows for in lost entries.
const skippedRevisions = 1 << 32

// recoverSnapshots gives a group that may have lost entries the newest list of any group. The catalog keeps only what
// is in that list, because the versions of other snapshots may be gone. Its next leader drops what it has forgotten.
func (o *operation) recoverSnapshots(number int, newest *command.DataSnapshotList) {
	if newest == nil {
		return
	}
	if o.putSnapshotList(newest); number != 0 {
		return
	}
	c := LoadCatalog(o.tx)
	c.Revision, c.Pending = max(c.Revision, newest.Revision)+skippedRevisions, nil
	for _, s := range Snapshots(o.tx, 0) {
		if _, ok := findSnapshot(newest.All, s.Id); !ok {
			o.dropSnapshot(c, s)
		}
	}
	for _, s := range newest.All {
		revise(c, s)
	}
	o.tx.Set(catalogKey(), encode(c))
}
