package jobfs

import (
	"context"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A workFile is a file in a task's working directory, for reading.
type workFile struct {
	task      task
	key, path string
}

type workDir struct{ file workFile }

func (f workFile) Key() string { return f.key + f.path }

func (f workFile) look(ctx context.Context, off int64, limit int) (*work.Sight, error) {
	sight, err := f.task.look(ctx, &work.Look{At: work.Look_FILE, Path: f.path, Offset: off, Limit: uint32(limit)})
	if err == nil && len(sight.GetFiles()) == 0 {
		err = dc.Errorf(dc.NotFound, "task.files", f.path, "")
	}
	return sight, err
}

func (f workFile) Attr(ctx context.Context) (synth.Attr, error) {
	a := f.task.job.owned(0o400)
	sight, err := f.look(ctx, 0, 0)
	if err == nil {
		a.IsDir, a.Size, a.ModTime = sight.Files[0].Dir, sight.Files[0].Size, when(sight.Files[0].ModifiedMs)
	}
	return a, err
}

func (f workFile) Open(_ context.Context, flags uint32) (synth.Handle, error) {
	return f, onlyReading(f, flags)
}

func onlyReading(n synth.Node, flags uint32) error {
	if flags&unix.O_ACCMODE != unix.O_RDONLY {
		return dc.Errorf(dc.Denied, "open", n.Key(), "only the task can write to this file")
	}
	return nil
}

func (f workFile) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	sight, err := f.look(ctx, off, len(dst))
	return copy(dst, sight.GetData()), err
}

func (workFile) Release()         {}
func (workFile) Reopenable() bool { return true }

func (d workDir) Key() string { return d.file.Key() + "/" }

// Unlisted implements synth.Unlister: a task that copies /dc/jobs would go on to copy its copy.
func (d workDir) Unlisted(ctx context.Context) bool { return d.file.task.job.isCaller(ctx) }

func (d workDir) Attr(context.Context) (synth.Attr, error) {
	a := d.file.task.job.owned(0o500)
	a.IsDir = true
	return a, nil
}

func (d workDir) child(name string, dir bool) synth.Node {
	if d.file.path += "/" + name; dir {
		return d
	}
	return d.file
}

func (d workDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	a, err := d.child(name, false).Attr(ctx)
	return d.child(name, a.IsDir), err
}

func (d workDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	sight, err := d.file.task.look(ctx, &work.Look{At: work.Look_DIR, Path: d.file.path, After: after, Limit: uint32(limit)})
	for _, f := range sight.GetFiles() {
		list = append(list, synth.DirEntry{Name: f.Name, IsDir: f.Dir, Key: d.child(f.Name, f.Dir).Key()})
	}
	return list, err
}
