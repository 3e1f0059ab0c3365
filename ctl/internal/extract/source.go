package extract

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/meta"
)

// A Phase announces a step, and returns where to count its bytes.
type Phase func(doing string) *backup.Progress

// A Result tells what was restored.
type Result struct {
	Kind  string `json:"kind"`  // file, directory, table or topic
	Count int64  `json:"count"` // of names, rows or messages
	Bytes int64  `json:"bytes"` // of their content
	// Notes say what could not be kept.
	Notes []string `json:"notes,omitempty"`
	// MissingFiles were left out, because the backup lacks some of their blocks.
	MissingFiles []string `json:"missing_files,omitempty"`
	// FailedFiles were left out for other reasons, or lack attributes.
	FailedFiles []Failure `json:"failed_files,omitempty"`
	// SalvagedFiles have holes in place of missing or damaged blocks.
	SalvagedFiles []Salvaged `json:"salvaged_files,omitempty"`
	// Lost names what else is missing, or is not as it was, because rows of the backup are damaged.
	Lost []Failure `json:"lost,omitempty"`
}

func (r *Result) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// A Source restores one thing from a backup. The caller must Close it.
type Source struct {
	backup  *backup.Backup
	rows    func(context.Context, dc.GroupID, func(cut.Row) error) error // of the backup, or of a live cut
	phase   Phase
	scratch *scratchDir
	made    int
	open    []*shard

	cached  *backup.Backup // nil for a live cut, which has no gaps
	damaged map[dc.GroupID]*damagedGroup
	lost    []Failure
}

// Open makes a scratch directory in tempDir, and removes those that killed runs have left.
func Open(b *backup.Backup, tempDir string, phase Phase) (*Source, error) {
	scratch, err := makeScratch(tempDir)
	if err != nil {
		return nil, err
	}
	cache, err := scratch.open("rows", os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, errors.Join(err, scratch.remove())
	}
	s := &Source{backup: b, phase: phase, scratch: scratch, damaged: map[dc.GroupID]*damagedGroup{}}
	s.cached = b.Cached(cache, scratch.cacheBytes())
	s.rows = func(ctx context.Context, g dc.GroupID, fn func(cut.Row) error) error {
		return s.cached.SalvageRows(ctx, g, fn, func(error) error { return errGap })
	}
	return s, nil
}

// openOwnDir opens a directory that only this user can enter. name is relative to at, and path is for messages.
func openOwnDir(at int, name, path string) (*os.File, error) {
	var fd int
	err := syscall("open", path, func() (err error) {
		fd, err = unix.Openat(at, name, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	dir := os.NewFile(uintptr(fd), path)
	var st unix.Stat_t
	if err = unix.Fstat(int(dir.Fd()), &st); err == nil && (int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0) {
		err = fmt.Errorf("%s is in the way, and is not private to this user; remove it", path)
	}
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// Close removes the scratch directory.
func (s *Source) Close() error {
	s.closeShards()
	return s.scratch.remove()
}

// A shard has some rows of a group.
type shard struct {
	*edit.Editor
	group backup.Group
	dir   string
	gaps  storage.Gaps // of all its rows; none if the reading has ended before them
}

func (s *Source) closeShards() {
	for _, sh := range s.open {
		_, _ = sh.Close(), os.RemoveAll(sh.dir) // all that was needed has been read
	}
	s.open = nil
}

// A selection says which rows of a group to keep. It gets the keys of a snapshot.
type selection struct {
	keep func(key []byte) bool
	past func(key []byte) bool // optional: no further row is needed
}

// machineRows selects by the keys of the state machine, and so keeps large values whole.
func machineRows(keep func(key []byte) bool) selection {
	return selection{keep: func(key []byte) bool {
		key, ok := storage.MachineKey(key)
		return ok && keep(key)
	}}
}

var errPast = errors.New("no further row is needed")

func (sel selection) of(all storage.RowSource, progress *backup.Progress) storage.RowSource {
	return func(put func(key []byte, meta byte, value []byte) error) error {
		err := all(func(key []byte, meta byte, value []byte) error {
			progress.Done.Add(int64(len(key) + len(value)))
			if sel.past != nil && sel.past(key) {
				return errPast
			} else if !sel.keep(key) {
				return nil
			}
			return put(key, meta, value)
		})
		if err == errPast {
			return nil
		}
		return err
	}
}

// load streams the rows of groups into a shard each.
func (s *Source) load(ctx context.Context, doing string, groups []backup.Group, rows selection) ([]*shard, error) {
	progress, first := s.phase(doing), len(s.open)
	for _, g := range groups {
		progress.Total.Add(g.Rows.Bytes)
	}
	for _, g := range groups {
		s.made++
		dir, before := filepath.Join(s.scratch.path, fmt.Sprint(s.made)), progress.Done.Load()
		gaps, err := s.importGroup(ctx, g, dir, func(all storage.RowSource) error {
			progress.Done.Store(before)
			return storage.Import(ctx, dir, storage.Mark{Index: g.Index, Term: g.Term}, g.Clock, rows.of(all, progress))
		})
		if err != nil {
			return nil, adviseOnSpace(err)
		}
		e, err := edit.Open(dir, g.Clock)
		if err != nil {
			return nil, err
		}
		s.open = append(s.open, &shard{e, g, dir, gaps})
	}
	return slices.Clone(s.open[first:]), nil
}

// groups selects groups of the backup, in the order of their ids.
func (s *Source) groups(keep func(backup.Group) bool) []backup.Group {
	return slices.DeleteFunc(slices.Clone(s.backup.Groups), func(g backup.Group) bool { return !keep(g) })
}

func (s *Source) groupsOfKind(kind string) []backup.Group {
	return s.groups(func(g backup.Group) bool { return g.Kind == kind })
}

// view calls read with the states of shards, in their order.
func view(shards []*shard, read func([]storage.GroupState) error) error {
	var next func(states []storage.GroupState) error
	next = func(states []storage.GroupState) error {
		if len(states) == len(shards) {
			return read(states)
		}
		sh := shards[len(states)]
		if err := sh.Err(); err != nil {
			return err
		}
		return sh.Shard.View(func(rd storage.Reader) error {
			return next(append(states, storage.GroupState{Reader: rd, Group: sh.group.ID}))
		})
	}
	return next(nil)
}

// descriptor finds a table or topic.
func (s *Source) descriptor(ctx context.Context, kind, name string) (d *command.MetaDescriptor, _ error) {
	shards, err := s.load(ctx, "reading names", s.groupsOfKind(dc.KindMeta), machineRows(meta.DescriptorRow))
	if err != nil {
		return nil, err
	}
	defer s.closeShards()
	if len(shards) == 1 && len(shards[0].gaps) > 0 {
		return s.salvageDescriptor(ctx, shards[0], kind, name)
	}
	err = view(shards, func(states []storage.GroupState) error {
		for _, g := range states {
			if found, ok := meta.Named(g, kind, name); ok {
				d = found
				return nil
			}
		}
		return s.notFound(kind + " " + name)
	})
	return d, err
}

func (s *Source) notFound(what string) error {
	return dc.Errorf(dc.NotFound, "", "", "backup %s has no %s; `dcctl backup ls` lists others for --backup",
		s.backup.ID, what)
}

func (s *Source) inconsistent(format string, args ...any) error {
	return dc.Errorf(dc.Corrupt, "", "", "backup %s is inconsistent: %s", s.backup.ID, fmt.Sprintf(format, args...))
}
