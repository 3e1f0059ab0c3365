package model

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// The model keeps every version of a tree, so trees stay small.
const (
	maxNames = 60 // with those in snapshots
	maxBytes = 2 << 20
)

// noise is the source of all content. Its second half can be compressed.
var noise = func() string {
	random := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	return string(random) + strings.Repeat(string(random[:1021]), 1<<10)
}()

// changeAny makes one of the changes below. Each first changes the model, and then the real tree.
func (f *fileTree) changeAny() error {
	small := len(f.model) < maxNames && f.latest().usage.Bytes < maxBytes
	files, names := f.model.live(0), f.model.paths(isLive)[1:]
	var choices []func() error
	offer := func(weight int, possible bool, among []string, change func(path string) error) {
		if possible && len(among) > 0 {
			choices = append(choices, slices.Repeat([]func() error{func() error {
				f.changed = pick(f.random, among...)
				return change(f.changed)
			}}, weight)...)
		}
	}
	dirs := f.model.live(fs.ModeDir)
	isImage := func(path string) bool { return isLive(path) && f.model[path].image }
	writable := slices.DeleteFunc(slices.Clone(files), isImage)
	offer(1, small, dirs, f.createImage)
	offer(1, true, f.model.paths(isImage), f.truncateImage)
	offer(8, small, dirs, f.create)
	offer(8, small, writable, f.write)
	offer(2, true, writable, f.truncate)
	offer(2, true, slices.Concat(files, dirs[1:]), f.setAttribute)
	offer(1, small, writable, f.link)
	offer(3, true, names, f.rename)
	offer(1, len(files) > 1, files, f.replace)
	offer(3, true, names, f.remove)
	offer(1, f.has(snapshots) && small, dirs, f.snapshot)
	offer(1, true, f.model.paths(isSnapshot), f.dropSnapshot)
	offer(3, small, f.model.paths(isSnapshot), f.rollBack)
	offer(2, f.has(clones) && small, f.model.paths(func(path string) bool { return path != "" }), f.clone)
	offer(1, f.has(replicas), dirs, f.setReplicas)
	offer(1, f.quota, writable, f.exceedQuota)
	offer(1, f.writeBack, dirs, func(string) error { return f.sync() })
	return pick(f.random, choices...)()
}

// newPath returns an unused path in a directory. Names are used again, since caches also remember absent ones.
func (f *fileTree) newPath(dir string) string {
	if f.changed = fmt.Sprint(dir, "/", f.random.IntN(4)); f.model[f.changed] != nil {
		f.changed += fmt.Sprint("-", len(f.versions))
	}
	return f.changed
}

func (f *fileTree) anyNewPath() string { return f.newPath(pick(f.random, f.model.live(fs.ModeDir)...)) }

func (f *fileTree) create(dir string) error {
	name := f.newPath(dir)
	switch f.random.IntN(8) {
	case 0, 1:
		f.model[name] = &inode{mode: fs.ModeDir | 0o755}
		return f.change(version{}, "mkdir "+name, func(top string) error { return os.Mkdir(top+name, 0o755) })
	case 2:
		f.model[name] = &inode{mode: fs.ModeSymlink | 0o777, content: "to" + name}
		return f.change(version{}, "symlink "+name, func(top string) error { return os.Symlink("to"+name, top+name) })
	}
	f.model[name] = &inode{mode: 0o666}
	return f.change(version{}, "create "+name, func(top string) error { return createFile(top+name, os.O_EXCL) })
}

// write overwrites or appends, sometimes in so many pieces that the file is compacted.
func (f *fileTree) write(name string) error {
	i := f.model[name]
	data := noise[f.random.IntN(len(noise)-300_000):][:pick(f.random, 10, 700, 3000, 8193, 20_000, 300_000)]
	flags, offset := os.O_APPEND, len(i.content)
	if f.random.IntN(3) > 0 {
		flags, offset = 0, f.random.IntN(len(i.content)+1)
	}
	piece, sync := 1+len(data)/pick(f.random, 1, 1, 1, 20), f.random.IntN(4) == 0
	i.content = i.content[:offset] + data + i.content[min(offset+len(data), len(i.content)):]
	text := fmt.Sprintf("write %d bytes at %d to %s (flags %#o, pieces of %d, fsync %t)",
		len(data), offset, name, flags, piece, sync)
	return f.change(version{write: true}, text, func(top string) error {
		return withFile(top+name, os.O_WRONLY|flags, func(file *os.File) error {
			_, err := file.Seek(int64(offset), io.SeekStart)
			for part := range slices.Chunk([]byte(data), piece) {
				if err == nil {
					_, err = file.Write(part)
				}
			}
			if err == nil && sync {
				err = file.Sync()
			}
			return err
		})
	})
}

// truncate makes no holes under a quota, because the model does not know which bytes count.
func (f *fileTree) truncate(name string) error {
	i := f.model[name]
	size := f.random.IntN(2) * f.random.IntN(2*len(i.content)+1)
	if f.quota {
		size /= 2
	}
	i.content = i.content[:min(size, len(i.content))] + strings.Repeat("\x00", max(0, size-len(i.content)))
	return f.change(version{}, fmt.Sprint("truncate ", name, " to ", size), func(top string) error {
		return os.Truncate(top+name, int64(size))
	})
}

func (f *fileTree) setAttribute(name string) error {
	i := f.model[name]
	if f.random.IntN(2) == 0 {
		i.mode ^= fs.FileMode(f.random.IntN(0o100))
		return f.change(version{}, "chmod "+name, func(top string) error { return os.Chmod(top+name, i.mode.Perm()) })
	}
	i.tag = fmt.Sprint(len(f.versions))
	return f.change(version{}, "tag "+name, func(top string) error {
		return unix.Setxattr(top+name, tagName, []byte(i.tag), 0)
	})
}

func (f *fileTree) link(from string) error {
	to := f.anyNewPath()
	f.model[to] = f.model[from]
	return f.change(version{}, "link "+from+" "+to, func(top string) error { return os.Link(top+from, top+to) })
}

func (f *fileTree) rename(from string) error {
	part := f.model.cut(from)
	to := f.anyNewPath()
	f.model.paste(to, part)
	return f.change(version{}, "rename "+from+" "+to, func(top string) error { return unix.Rename(top+from, top+to) })
}

// replace may be refused if the file has one copy and cannot get another soon, as while its node is down.
func (f *fileTree) replace(from string) error {
	to := pick(f.random, f.model.live(0)...)
	if f.model[to] == f.model[from] {
		return nil
	}
	f.model.paste(to, f.model.cut(from))
	var v version
	if f.changed = to; f.trash {
		v.trashed = &trashed{path: to}
	}
	return f.change(v, "replace "+to+" with "+from, func(top string) error {
		err := unix.Rename(top+from, top+to)
		if err == unix.EXDEV && path.Dir(from) != path.Dir(to) && (f.singleCopies || f.faulted.Load()) {
			return fmt.Errorf("%w: %w", errRefused, err)
		}
		return err
	})
}

// remove reads a file after its last name has gone, and often takes what it has removed out of the trash again.
func (f *fileTree) remove(name string) error {
	if slices.ContainsFunc(slices.Collect(maps.Keys(maps.Clone(f.model).cut(name))), isSnapshot) {
		return nil
	}
	part := f.model.cut(name)
	if len(part) == 1 && part[""].mode.IsDir() { // the trash gets a copy, which has no inode number to find it by
		return f.change(version{}, "rmdir "+name, func(top string) error { return unix.Rmdir(top + name) })
	}
	var v version
	if f.trash {
		v.trashed = &trashed{path: name}
	}
	err := f.change(v, "remove "+name, func(top string) error {
		if !part[""].mode.IsRegular() {
			return control(top+strings.TrimSuffix(name, "/"+path.Base(name)), "remove-tree "+path.Base(name))
		}
		return withFile(top+name, os.O_RDONLY, func(file *os.File) error {
			if err := unix.Unlink(top + name); err != nil {
				return err
			}
			content, err := io.ReadAll(file)
			if err == nil && string(content) != part[""].content {
				return fmt.Errorf("the open file has %v", inode{content: string(content)})
			}
			return err
		})
	})
	if err != nil || !f.trash || f.random.IntN(2) == 0 {
		return err
	}
	to := f.anyNewPath()
	f.model.paste(to, part)
	return f.change(version{}, "restore "+name+" as "+to, func(top string) error {
		from, err := v.trashed.find(top)
		if err == nil {
			err = unix.Rename(from, top+to)
		}
		if errors.Is(err, fs.ErrNotExist) && f.filled.Load() {
			return fmt.Errorf("the trash was emptied: %w", unix.ENOSPC)
		}
		return err
	})
}

func (f *fileTree) snapshot(dir string) error {
	name := fmt.Sprint("s", len(f.versions))
	f.model.paste(dir+snapshotsDir+name, f.model.copyOf(dir))
	return f.change(version{}, "snapshot "+dir+" "+name, func(top string) error {
		return control(top+dir, "snapshot "+name)
	})
}

func (f *fileTree) dropSnapshot(snapshot string) error {
	dir, name, _ := strings.Cut(snapshot, snapshotsDir)
	f.model.cut(snapshot)
	return f.change(version{}, "drop "+snapshot, func(top string) error {
		return control(top+dir, "drop-snapshot "+name)
	})
}

// rollBack also checks the snapshot that undoes it, and drops that.
func (f *fileTree) rollBack(snapshot string) error {
	dir, name, _ := strings.Cut(snapshot, snapshotsDir)
	old, kept := f.model.copyOf(snapshot), tree{}
	for path, i := range f.model {
		owner, _, _ := strings.Cut(path, snapshotsDir)
		below, inside := strings.CutPrefix(owner+"/", dir+"/")
		if !inside || isLive(path) {
			continue
		}
		if was := old[strings.TrimSuffix("/"+below, "/")]; was == nil || !was.mode.IsDir() {
			return nil // a directory that has snapshots cannot be removed
		}
		kept[path] = i
	}
	if f.model.linksOutOf(dir) { // whether such a link stays depends on times, which the model does not have
		return nil
	}
	f.model.cut(dir)
	f.model.paste(dir, old)
	maps.Copy(f.model, kept)
	return f.change(version{rollback: true}, "rollback "+snapshot, func(top string) error {
		err := control(top+dir, "rollback "+name)
		if err != nil {
			return err
		}
		undo, err := os.ReadDir(top + dir + snapshotsDir)
		if err != nil {
			return err
		}
		// It sorts first, and must have the state from before.
		got, want := listing{}, listing{}
		if err := got.read(top, dir+snapshotsDir+undo[0].Name()); err != nil {
			return err
		}
		for path, i := range f.latest().listing {
			if rest, ok := strings.CutPrefix(path+"/", dir+"/"); ok && isLive(path) {
				want[strings.TrimSuffix(dir+snapshotsDir+undo[0].Name()+"/"+rest, "/")] = i
			}
		}
		if wrong := got.differences(want, nil); len(wrong) > 0 {
			return errors.New(strings.Join(wrong, "\n"))
		}
		// A rollback that a planned restart has interrupted runs again, and takes a second snapshot.
		if len(undo) > 1 && strings.HasPrefix(undo[1].Name(), file.UndoSnapshotPrefix) {
			err = control(top+dir, "drop-snapshot "+undo[1].Name())
		}
		return cmp.Or(err, control(top+dir, "drop-snapshot "+undo[0].Name()))
	})
}

func (f *fileTree) clone(from string) error {
	part, to := f.model.copyOf(from), f.newPath("")
	f.model.paste(to, part)
	return f.change(version{}, "clone "+from+" "+to, func(top string) error {
		return control(top, "clone "+from[1:]+" "+to[1:])
	})
}

func (f *fileTree) setReplicas(dir string) error {
	line := "replicas " + pick(f.random, "1", "2", "3", "inherit")
	if line == "replicas 1" && f.losesDisk() {
		line = "replicas 2"
	}
	f.singleCopies = f.singleCopies || line == "replicas 1"
	return f.change(version{}, line+" for "+dir, func(top string) error { return control(top+dir, line) })
}

// exceedQuota must change nothing. Files are not limited while their tree is being counted.
func (f *fileTree) exceedQuota(name string) error {
	return f.change(version{}, "exceed the quota with "+name, func(top string) error {
		stat, err := readFile(top + "/.dc/stat")
		if err != nil || !strings.Contains(stat, "quota_counting false") {
			return err
		}
		return withFile(top+name, os.O_WRONLY, func(file *os.File) error {
			err := unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, 2*quotaBytes)
			if err == nil {
				return errors.New("fallocate beyond the quota succeeds")
			} else if err == unix.EDQUOT {
				return nil
			}
			return err
		})
	})
}
