package jobfs

import (
	"context"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Archive is where output is kept; *archive.Archive is one.
type Archive interface {
	LogSpan(ctx context.Context, job uint64) (*work.Span, error)
	ReadLog(ctx context.Context, job uint64, p []byte, off int64) (int, error)
	Read(ctx context.Context, a *work.Attempt, stream work.Look_At, p []byte, off int64) (int, error)
}

const base = "jobs"

// New gives the room's root directory.
func New(jobs *client.Jobs, archive Archive) synth.Dir {
	r := &room{jobs: jobs, archive: archive, refused: newRefusals()}
	r.files = []synth.Named{
		{Name: ".dc", Node: r.control(), Hidden: true},
		{Name: "new", Node: r.submission(base+"/new", "")},
		{Name: "plan", Node: synth.Clone(base+"/plan", r.planning())},
		{Name: "rejected", Node: value(base+"/rejected", r.refused.read)},
	}
	return r
}

type room struct {
	jobs    *client.Jobs
	archive Archive
	refused *refusals
	files   []synth.Named
}

func (r *room) Key() string { return base }

func (r *room) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o1777}, nil
}

func (r *room) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if i := slices.IndexFunc(r.files, func(f synth.Named) bool { return f.Name == name }); i >= 0 {
		return r.files[i].Node, nil
	}
	j, err := r.jobs.Named(ctx, strings.ToValidUTF8(name, "?"))
	if err != nil {
		return nil, err
	}
	return r.job(j, false), nil
}

func (r *room) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	jobs, err := r.jobs.List(ctx, after, limit)
	var list []synth.DirEntry
	for _, j := range jobs {
		list = append(list, synth.DirEntry{Name: j.Name, IsDir: true, Key: jobKey(j, false)})
	}
	for _, f := range r.files {
		if f.Name > after && !f.Hidden {
			list = append(list, synth.DirEntry{Name: f.Name, Key: f.Node.Key()})
		}
	}
	slices.SortFunc(list, func(a, b synth.DirEntry) int { return strings.Compare(a.Name, b.Name) })
	return list[:min(len(list), limit)], err
}

// Rmdir forgets an ended job.
func (r *room) Rmdir(ctx context.Context, name string) error {
	j, err := r.jobs.Named(ctx, name)
	if err != nil {
		return err
	}
	return r.jobs.Control(ctx, &work.Control{Job: j.Id, Verb: work.Control_FORGET})
}

const newUsage = `# Write a job and read back its name: exec 3<>new; cat job.sh >&3; cat <&3     or: cp job.sh new
# A job is a script with directives (#dc name=words array=0-9 cpu=0.5 memory=64M time=10m retries=2) or YAML.
`

// A submission is a clone file that takes a spec, for a name or for any.
type submission struct {
	synth.Node
	room *room
	name string
}

func (r *room) submission(key, name string) synth.File {
	return submission{synth.Clone(key, synth.CloneSpec{}), r, name}
}

// Open notes who submits: by the time the file is released, that process may be gone.
func (s submission) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if err := synth.Granted(ctx, ""); err != nil { // the job could have more than the task
		return nil, err
	}
	who, _ := dc.PrincipalOf(ctx)
	if who.Job == "" {
		who.Groups = synth.Groups(who.PID)
	}
	r := s.room
	return synth.Clone(s.Key(), synth.CloneSpec{
		Usage: newUsage,
		Validate: func(ctx context.Context, spec []byte) error {
			return r.refused.note(ctx, spec, r.jobs.Check(dc.WithPrincipal(ctx, who), s.name, spec))
		},
		Commit: func(ctx context.Context, spec []byte) (synth.Source, error) {
			name, err := r.jobs.Submit(dc.WithPrincipal(ctx, who), s.name, spec)
			return synth.Bytes([]byte(name + "\n")), r.refused.note(ctx, spec, err)
		},
	}).Open(ctx, flags)
}

func (r *room) planning() synth.CloneSpec {
	return synth.CloneSpec{
		Usage: "# Write a job and read back where it would run now, without running it.\n",
		Commit: func(ctx context.Context, spec []byte) (synth.Source, error) {
			plan, err := r.jobs.Plan(ctx, spec)
			return synth.Bytes([]byte(plan)), err
		},
	}
}
