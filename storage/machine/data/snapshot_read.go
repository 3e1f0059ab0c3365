package data

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A SnapshotReader shows the rows of inodes as they were at a snapshot, and all other rows as they are now. It must be
// asked only about inodes that are [Share.Free]. Of an inode outside the snapshot's tree it shows the true attributes
// and names or nothing, but any content.
type SnapshotReader struct {
	live     storage.Reader
	snapshot *command.DataSnapshot
}

var _ storage.Reader = (*SnapshotReader)(nil)

// AsOf gives the reader of a snapshot, or dc.Stale.
func AsOf(rd storage.Reader, id file.SnapshotID) (*SnapshotReader, error) {
	s := decodeSnapshot(rd.Get(listedKey(uint64(id))))
	if s == nil {
		return nil, dc.Errorf(dc.Stale, "", "", "the snapshot has been dropped")
	}
	return &SnapshotReader{rd, s}, nil
}

// Root is the top of the snapshot's tree.
func (r *SnapshotReader) Root() file.Ino { return file.Ino(r.snapshot.Root) }

// Get implements [storage.Reader].
func (r *SnapshotReader) Get(k []byte) ([]byte, bool) {
	switch {
	case k[prefixBytes-1] == kindRemoval: // a tree that was being removed is nowhere
		return nil, false
	case !versioned(k):
	case madeAfter(inoIn(k), r.snapshot):
		return nil, false
	default:
		if v, ok := firstVersion(r.live, k, r.snapshot.Id); ok {
			return v.value, v.exists
		}
	}
	return r.live.Get(k)
}

// Scan implements [storage.Reader] for the rows of one kind and inode.
func (r *SnapshotReader) Scan(s storage.Span) iter.Seq2[[]byte, []byte] {
	if !versioned(s.Start) {
		return r.live.Scan(s)
	}
	return func(yield func(k, v []byte) bool) {
		next, stop := iter.Pull(r.versions(s))
		defer stop()
		v, more := next()
		for k, value := range r.live.Scan(s) {
			for ; more && !bytes.Equal(v.row, k) && (bytes.Compare(v.row, k) < 0) != s.Reverse; v, more = next() {
				if v.exists && !yield(v.row, v.value) {
					return
				}
			}
			if changed := more && bytes.Equal(v.row, k); !changed && !yield(k, value) {
				return
			}
		}
		for more && (!v.exists || yield(v.row, v.value)) {
			v, more = next()
		}
	}
}

// versions yields the version that the snapshot shows of each row in s that has changed since.
func (r *SnapshotReader) versions(s storage.Span) iter.Seq[version] {
	kind := s.Start[:prefixBytes+8]
	span := storage.Span{Start: versionPrefix(s.Start), End: afterPrefix(versionPrefix(kind)), Reverse: s.Reverse}
	if bytes.HasPrefix(s.End, kind) {
		span.End = versionPrefix(s.End)
	}
	return func(yield func(version) bool) {
		var first version
		for k, value := range r.live.Scan(span) {
			v := loadVersion(k, value)
			if v.tag < r.snapshot.Id || bytes.Compare(v.row, s.Start) < 0 {
				continue
			}
			same := bytes.Equal(v.row, first.row)
			if !same && first.row != nil && !yield(first) {
				return
			}
			if !same || v.tag < first.tag {
				first = v
			}
		}
		if first.row != nil {
			yield(first)
		}
	}
}

// Ancestors gives dir and up to most-1 directories above it, as far as they are free and not above the snapshot's root.
// It gives none if the way up ends at dir, which is then not in the snapshot, and dc.WrongEpoch if dir is not free.
func (r *SnapshotReader) Ancestors(dir file.Ino, most int) (all []*command.DataInode, _ error) {
	share := LoadShare(r.live)
	for len(all) < most && dir != noParent && (dir != file.Root || dir == r.Root()) {
		if !share.Free(dir) {
			if len(all) == 0 {
				return nil, NotFree(dir)
			}
			break
		}
		in, ok := loadInode(r, dir)
		if !ok || in.Nlink == 0 || IsTrash(in) && dir != r.Root() {
			break
		}
		if all = append(all, in); dir == r.Root() {
			break
		}
		dir = file.Ino(in.Parent)
	}
	return all, nil
}

// Lookup is [Lookup] for a directory that may be outside the snapshot, where an entry can name an absent inode.
func (r *SnapshotReader) Lookup(who *command.DataCaller, dir file.Ino, name []byte) (*command.DataInode, error) {
	if len(name) <= dc.MaxNameBytes {
		if e, ok := loadDentry(r, dir, name); ok && LoadShare(r).Free(file.Ino(e.Ino)) {
			if _, err := Inode(r, file.Ino(e.Ino)); err != nil {
				return nil, err
			}
		}
	}
	return Lookup(r, who, dir, name)
}
