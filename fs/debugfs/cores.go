package debugfs

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/debug/cores"
)

func (j *job) cores() cores.Job { return cores.Job{Client: j.Client, ID: j.record.Id} }

// core is the command of ctl.
func (j *job) core(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return j.cores().Dump(ctx, nil)
	}
	task, err := strconv.ParseUint(args[0], 10, 32)
	if err != nil || len(args) > 1 {
		return dc.Errorf(dc.Invalid, "", "", "expected the index of one task, or nothing for all tasks")
	}
	return j.cores().Dump(ctx, new(uint32(task)))
}

// A coresDir is /dc/debug/JOB/cores.
type coresDir struct{ job *job }

func (d coresDir) Key() string { return d.job.key("cores") }

func (d coresDir) Attr(context.Context) (synth.Attr, error) {
	a := d.job.owned(0o700)
	a.IsDir = true
	return a, nil
}

func (d coresDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	f, err := d.job.cores().Find(ctx, name)
	if err != nil {
		return nil, err
	}
	return coreFile{d.job, f}, nil
}

func (d coresDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	files, err := d.job.cores().List(ctx)
	for _, f := range files {
		if f.Name > after && len(list) < limit {
			list = append(list, synth.DirEntry{Name: f.Name, Key: coreFile{d.job, f}.Key()})
		}
	}
	return list, err
}

func (d coresDir) Unlink(ctx context.Context, name string) error {
	return d.job.cores().Remove(ctx, name)
}

// A coreFile never changes: a new core of the same name is another file. It is its own handle.
type coreFile struct {
	job  *job
	file cores.File
}

func (f coreFile) Key() string {
	return f.job.key(fmt.Sprintf("cores/%s@%d", f.file.Name, f.file.ModifiedNs))
}

// Name implements synth.IDKeyed.
func (f coreFile) Name() string { return f.file.Name }

func (f coreFile) Attr(context.Context) (synth.Attr, error) {
	a := f.job.owned(0o600) // rm would ask before it removes a file without write permission
	a.Size, a.ModTime = f.file.Size, time.Unix(0, f.file.ModifiedNs)
	return a, nil
}

func (f coreFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if flags&unix.O_ACCMODE != unix.O_RDONLY {
		return nil, dc.Errorf(dc.Denied, "open", synth.PathOf(ctx, f.Key()), "a core can only be read or removed")
	}
	return f, nil
}

func (f coreFile) Read(ctx context.Context, dst []byte, offset int64) (int, error) {
	return f.job.cores().Read(ctx, f.file, dst, offset)
}

func (f coreFile) Release()         {}
func (f coreFile) Reopenable() bool { return true }
