package jobfs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/fs/synth"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

const newUsage = `# Write a job and read back its name: exec 3<>new; cat job.sh >&3; cat <&3     or: cp job.sh new
# A job is a script with directives (#dc name=words array=0-9 cpu=0.5 memory=64M time=10m retries=2) or YAML.
`

// A submission is a clone file that takes a spec, for a name or for any.
type submission struct {
	synth.Node
	room *room
	name string
}

func (r *room) submission(key, name string) submission {
	// The receiver of `scp -O` writes whole blocks, and exits normally if it is cut off. So a block holds any spec.
	return submission{synth.Clone(key, synth.CloneSpec{Attr: synth.Attr{IOBytes: dc.MaxSpecBytes}}), r, name}
}

// Open notes who submits: by the time the file is released, that process may be gone.
func (s submission) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	who, _ := dc.PrincipalOf(ctx)
	// The service keeps a job within the mounts of the task that submits it, if it is told that task's version.
	if who.Via == nil || who.Via.Version == 0 {
		if err := synth.Granted(ctx, ""); err != nil {
			return nil, err
		}
	}
	if who.Job == "" && who.Groups == nil {
		who.Groups = synth.Groups(who.PID)
		synth.KeepGroups(ctx, who.Groups)
	}
	r, writers := s.room, synth.NewWriters(ctx)
	return synth.Clone(s.Key(), synth.CloneSpec{
		Usage: newUsage,
		Wrote: writers.Wrote, Writers: writers,
		Validate: func(ctx context.Context, spec []byte) error {
			if writers.Closed(ctx) {
				return r.refused.note(ctx, spec, writerKilled())
			}
			return r.refused.note(ctx, spec, r.jobs.Check(dc.WithPrincipal(ctx, who), s.name, spec))
		},
		Screen: func(ctx context.Context, lines []byte) error {
			err := screenSpec(lines, func() error { return r.jobs.Check(dc.WithPrincipal(ctx, who), s.name, lines) })
			if err == nil {
				return nil
			}
			return r.refused.note(ctx, lines, err)
		},
		Commit: func(ctx context.Context, spec []byte) (synth.Source, error) {
			if writers.End() {
				return nil, r.refused.note(ctx, spec, writerKilled())
			}
			name, err := r.jobs.Submit(dc.WithPrincipal(ctx, who), s.name, spec)
			return synth.Bytes([]byte(name + "\n")), r.refused.note(ctx, spec, err)
		},
	}).Open(ctx, flags)
}

// screenSpec refuses lines that no valid spec begins with. check words the refusal as it would be at the close.
func screenSpec(lines []byte, check func() error) error {
	if !jobspec.AlwaysRefused(lines) {
		return nil
	}
	if err := check(); dc.KindOf(err) == dc.Invalid {
		return err
	}
	return nil
}

func writerKilled() error {
	return dc.Errorf(dc.Invalid, "job.submit", "",
		"a writer of the spec was killed before it closed the file, so the spec may be incomplete; submit it again")
}

const newName = "new"

// newFile is /dc/jobs/new. Copy functions treat their target as a file of their own: they set its mode, owner and
// times, or remove it and create it again. All of that succeeds and changes nothing.
type newFile struct{ submission }

// Attr shows the file as the caller's, because the kernel lets only the owner set a mode or times.
func (f newFile) Attr(ctx context.Context) (synth.Attr, error) {
	a, err := f.submission.Attr(ctx)
	who, _ := dc.PrincipalOf(ctx)
	a.UID, a.GID = who.UID, who.GID
	return a, err
}

// Parallel keeps the kernel from mixing up the owners that two users see.
func (newFile) Parallel() bool { return true }

func (newFile) SetAttr(context.Context, *uint32, *uint32, *uint32, *time.Time) error { return nil }

// Unlink hides `new` from the caller until it creates the file again, as install(1) and Java's Files.copy do with
// O_EXCL. Other processes see the file all along.
func (r *room) Unlink(ctx context.Context, name string) error {
	process := synth.Process(ctx)
	if name != newName || process == 0 {
		return dc.Errorf(dc.NotOwner, "unlink", base+"/"+name, "files cannot be removed here")
	}
	r.unlinked.add(process)
	return nil
}

// Create opens `new` for a process that has removed it.
func (r *room) Create(ctx context.Context, name string, flags, _ uint32) (synth.Node, synth.Handle, error) {
	if name != newName {
		return nil, nil, dc.Errorf(dc.NotOwner, "create", base+"/"+name,
			"files cannot be created here; to submit a job, write it to /dc/jobs/new")
	}
	r.unlinked.remove(synth.Process(ctx))
	f := r.newFile()
	h, err := f.Open(ctx, flags)
	return f, h, err
}

func (r *room) newFile() newFile { return newFile{r.submission(base+"/"+newName, "")} }

// hiddenFor is how long `new` stays hidden from a process that has removed it and does not create it.
const hiddenFor = 5 * time.Second

const unlinkersName = "jobs/unlinkers" // in the handover.State

// unlinkers are the processes that have just removed `new`.
type unlinkers struct {
	mu    sync.Mutex
	since map[uint32]time.Time
}

func (u *unlinkers) add(process uint32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.expireLocked()
	u.since[process] = time.Now()
}

func (u *unlinkers) remove(process uint32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.since, process)
}

func (u *unlinkers) hasCaller(ctx context.Context) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.expireLocked()
	return len(u.since) > 0 && !u.since[synth.Process(ctx)].IsZero()
}

func (u *unlinkers) list() []uint32 {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.expireLocked()
	return slices.Collect(maps.Keys(u.since))
}

func (u *unlinkers) expireLocked() {
	maps.DeleteFunc(u.since, func(_ uint32, t time.Time) bool { return time.Since(t) > hiddenFor })
}
