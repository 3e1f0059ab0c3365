package jobfs

import (
	"context"
	"slices"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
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
func New(jobs *client.Jobs, archive Archive) synth.Dir { return NewWithUsers(jobs, archive, Users{}) }

// Users is what /dc/jobs needs of /dc/auth. Both fields are optional.
type Users struct {
	// UID finds a user of the cluster; dc.NotFound if there is none.
	UID func(ctx context.Context, name string) (uint32, error)
	// Administers tells whether p may change the settings of jobs.
	Administers func(p dc.Principal) bool
}

// NewWithUsers is New for a cluster that may have users of its own.
func NewWithUsers(jobs *client.Jobs, archive Archive, users Users) synth.Dir {
	return NewTree(jobs, archive, users, nil).Root()
}

// A Tree is /dc/jobs with what outlives a planned restart beside its open files.
type Tree struct{ room *room }

// Root returns the top directory.
func (t Tree) Root() synth.Dir { return t.room }

// UseFormats makes the tree refuse at once what the cluster's format does not allow yet. Call it before the tree is
// served.
func (t Tree) UseFormats(formats dc.Formats) { t.room.formats = formats }

// Suspend follows that of the mount. Without next it does nothing.
func (t Tree) Suspend(next *handover.State) error {
	if next == nil {
		return nil
	}
	return handover.Put(next, unlinkersName, t.room.unlinked.list())
}

// NewTree is [NewWithUsers] for a daemon that may follow another.
func NewTree(jobs *client.Jobs, archive Archive, users Users, inherited *handover.State) Tree {
	r := &room{
		jobs: jobs, archive: archive, users: users, refused: newRefusals(),
		unlinked: unlinkers{since: map[uint32]time.Time{}},
	}
	r.files = []synth.Named{
		{Name: ".dc", Node: r.control(), Hidden: true},
		{Name: newName, Node: r.newFile()},
		{Name: "plan", Node: synth.Clone(base+"/plan", r.planning())},
		{Name: "rejected", Node: value(base+"/rejected", r.refused.read)},
	}
	processes, _ := handover.Take[[]uint32](inherited, unlinkersName)
	for _, process := range processes {
		r.unlinked.add(process)
	}
	return Tree{r}
}

type room struct {
	formats dc.Formats
	jobs    *client.Jobs
	archive Archive
	users   Users
	refused *refusals
	files   []synth.Named

	unlinked unlinkers
}

func (r *room) Key() string { return base }

func (r *room) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o1777}, nil
}

func (r *room) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if name == newName && !synth.Reopened(ctx) && r.unlinked.hasCaller(ctx) {
		return nil, dc.Errorf(dc.NotFound, "lookup", base+"/"+name, "")
	}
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

func (r *room) planning() synth.CloneSpec {
	return synth.CloneSpec{
		Usage: "# Write a job and read back where it would run now, without running it.\n",
		Screen: func(ctx context.Context, lines []byte) error {
			return screenSpec(lines, func() error {
				_, err := r.jobs.Plan(ctx, lines)
				return err
			})
		},
		Commit: func(ctx context.Context, spec []byte) (synth.Source, error) {
			plan, err := r.jobs.Plan(ctx, spec)
			return synth.Bytes([]byte(plan)), err
		},
	}
}
