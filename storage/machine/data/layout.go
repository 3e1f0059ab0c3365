package data

import (
	"cmp"
	"math"
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A treeLayout is a decoded [command.DataLayout] (docs/design/blocks.md#layouts).
type treeLayout struct {
	replicas          uint32
	uncompressed      bool
	userReplicas, uid uint32
	coding            file.Coding
}

func treeLayoutOf(m *command.DataLayout) treeLayout {
	return treeLayout{
		cmp.Or(m.GetReplicas(), file.Replicas), m.GetUncompressed(), m.GetUserReplicas(), m.GetUid(),
		file.Coding(m.GetCoding()),
	}
}

func (l treeLayout) stored() *command.DataLayout {
	if l == treeLayoutOf(nil) {
		return nil
	}
	return &command.DataLayout{
		Replicas: l.replicas, Uncompressed: l.uncompressed, UserReplicas: l.userReplicas, Uid: l.uid,
		Coding: int64(l.coding),
	}
}

// copies returns the number of copies for the files of an owner.
func (l treeLayout) copies(owner uint32) uint32 {
	if l.userReplicas != 0 && l.uid == owner {
		return l.userReplicas
	}
	return l.replicas
}

// LayoutOf returns how a file's blocks should be stored.
func LayoutOf(in *command.DataInode) file.Layout {
	l := treeLayoutOf(in.Layout)
	return file.NewLayout(int(l.copies(in.Uid)), l.uncompressed)
}

// layoutBelow returns what the entries of dir inherit. A user who asks for fewer copies gets them for their own files.
func layoutBelow(dir *command.DataInode) *command.DataLayout {
	s := dir.Settings
	if s == nil {
		return dir.Layout
	}
	l := treeLayoutOf(dir.Layout)
	if s.Compress != nil {
		l.uncompressed = !*s.Compress
	}
	if c := file.Coding(s.Coding); c.Code() != 0 {
		l.coding = c
	} else if c != 0 {
		l.coding = 0
	}
	switch n := uint32(s.Replicas); {
	case n == 0:
	case s.ReplicasUid == 0 || n >= l.replicas:
		l = treeLayout{replicas: n, uncompressed: l.uncompressed, coding: l.coding}
	default:
		l.userReplicas, l.uid = n, s.ReplicasUid
	}
	return l.stored()
}

// inheritLayout gives an existing inode the layout of dir, because of something that a user did, and tells whether that
// is a change. The inode loses no copies if it is somebody else's, or has another name that may ask for them.
func inheritLayout(dir, in *command.DataInode, by uint32) (changed bool) {
	was, now := treeLayoutOf(in.Layout), treeLayoutOf(layoutBelow(dir))
	protected := by != 0 && by != in.Uid || !isDir(in) && in.Nlink > 1
	if protected && now.copies(in.Uid) < was.copies(in.Uid) {
		now.replicas, now.userReplicas, now.uid = was.replicas, was.userReplicas, was.uid
	}
	if protected && was.coding.Code().Parity() > max(now.coding.Code().Parity(), int(now.copies(in.Uid))-1) {
		now.coding = was.coding // it survives more losses
	}
	in.Layout = now.stored()
	return now != was
}

// enterLayout follows an inode's new name in dir. The caller stores in.
func (o *operation) enterLayout(dir, in *command.DataInode) {
	changed := inheritLayout(dir, in, o.who.GetUid())
	// Below a mirror of the trash there can be layouts from settings that have not come along.
	restored := o.new013 && in.TrashEntry != 0 && dir.TrashEntry != in.TrashEntry
	if restored || changed && (isDir(in) || in.Extents > 0) {
		o.queueRelayout(in, o.who.GetUid())
	}
}

// raiseLayout is enterLayout for a name that no user has chosen, and so takes no copies away.
func (o *operation) raiseLayout(dir, in *command.DataInode) {
	const nobody = math.MaxUint32
	if o.new013 && inheritLayout(dir, in, nobody) && (isDir(in) || in.Extents > 0) {
		o.queueRelayout(in, nobody)
	}
}

// configureLayout follows a change of dir's settings. The caller stores dir.
func (o *operation) configureLayout(dir *command.DataInode, change *command.DataSettings) {
	if change.GetReplicas() > 0 {
		dir.Settings.ReplicasUid = o.who.GetUid()
	}
	if ChangesLayout(change) {
		o.queueRelayout(dir, o.who.GetUid())
	}
}

// ChangesLayout tells whether a change of settings has to be passed on to the tree.
func ChangesLayout(change *command.DataSettings) bool {
	return change != nil && (change.Replicas != 0 || change.Compress != nil || change.Coding != 0)
}

// countExtent counts an extent row that is stored or deleted in its block.
func (b *blockRows) countExtent(rd storage.Reader, e extent, by int32) {
	if e.isInline() {
		return
	}
	b.count(rd, e.block, by)
	if e.layout == 0 && e.coding == 0 {
		return
	}
	row := b.rows[string(e.block)].row
	i := slices.IndexFunc(row.Layouts, func(l *command.DataLayoutRefs) bool {
		return l.Layout == uint32(e.layout) && l.Coding == int64(e.coding)
	})
	if i < 0 {
		i = len(row.Layouts)
		row.Layouts = append(row.Layouts, &command.DataLayoutRefs{Layout: uint32(e.layout), Coding: int64(e.coding)})
	}
	if row.Layouts[i].Refs += by; row.Layouts[i].Refs == 0 {
		row.Layouts = slices.Delete(row.Layouts, i, i+1)
	}
}

// blockLayout has the most copies that an extent in the block asks for, and is uncompressed if any of them is.
func blockLayout(row *command.DataBlock) file.Layout {
	replicas, uncompressed, others := 0, false, int32(row.Refs)
	for _, counted := range row.Layouts {
		l := file.Layout(counted.Layout)
		replicas, uncompressed = max(replicas, l.Replicas()), uncompressed || l.Uncompressed()
		others -= counted.Refs
	}
	if others != 0 || replicas == 0 {
		replicas = max(replicas, file.Replicas)
	}
	return file.NewLayout(replicas, uncompressed)
}

// CopiesWanted is emitted for a new block that is not on as many nodes as it should be, and for an old one when the
// number that it should be on changes.
type CopiesWanted struct {
	Block       file.BlockID
	Has, Wanted int
	New         bool
}

func (r *blockRow) emitWanted(tx storage.Tx, id string) {
	has, wanted := len(r.row.Nodes), blockLayout(r.row).Replicas()
	if r.stored && wanted == r.wanted || !r.stored && wanted == has {
		return
	}
	if block, err := file.ParseBlockID([]byte(id)); err == nil {
		tx.Emit(CopiesWanted{Block: block, Has: has, Wanted: wanted, New: !r.stored})
	}
}
