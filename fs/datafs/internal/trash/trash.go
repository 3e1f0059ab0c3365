package trash

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	removalPause = 30 * time.Second // after so long, a process's removals go into a new entry
	maxRemovers  = 4096
	// maxClimb ends the search for a trash in directories that form a loop.
	maxClimb = 1 << 20
	// AboveTimeout is how long a directory above a removed name is waited for, unless there may be a trash.
	AboveTimeout = time.Second
)

// errTooDeep refuses a removal that the trash could not take.
var errTooDeep = dc.Errorf(dc.NameTooLong, "remove", "",
	"the name is more than %d directories below its trash, which cannot keep it; move it up, or write remove-tree to "+
		"the .dc/ctl of a directory further up", file.MaxTrashDepth)

// Trashes is what a node knows about the use of trashes.
type Trashes struct {
	node   *service.Node
	seen   atomic.Bool  // some directory has one
	silent atomic.Int64 // when a directory above a removed name last gave no answer, in Unix nanoseconds

	mu       sync.Mutex
	removers map[removerKey]remover
}

// New makes Trashes that have seen none yet.
func New(node *service.Node) *Trashes { return &Trashes{node: node} }

type removerKey struct{ process, uid uint32 }

// A remover is a process that is removing names.
type remover struct {
	id          uint64
	began, last time.Time
}

// Note takes in attributes that were heard.
func (t *Trashes) Note(a file.Attr) {
	if a.Trash != 0 {
		t.seen.Store(true)
	}
}

// Seen tells whether any of them had a trash.
func (t *Trashes) Seen() bool { return t.seen.Load() }

func (t *Trashes) remover(ctx context.Context) remover {
	who, _ := dc.PrincipalOf(ctx)
	key, now := removerKey{synth.Process(ctx), who.UID}, time.Now()
	over := func(_ removerKey, r remover) bool { return now.Sub(r.last) > removalPause }
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.removers[key]
	if over(key, r) {
		r = remover{id: rand.Uint64(), began: now}
		maps.DeleteFunc(t.removers, over)
		if t.removers == nil || len(t.removers) >= maxRemovers {
			t.removers = map[removerKey]remover{}
		}
	}
	r.last = now
	t.removers[key] = r
	return r
}

// statAboveRemoval is StatAbove for a directory above dir. If that does not answer and the cluster has never had a
// trash, it returns the zero Attr too.
func (t *Trashes) statAboveRemoval(ctx context.Context, dir, ino file.Ino) (file.Attr, error) {
	finder := t.node.TrashFinder
	if finder == nil || t.seen.Load() {
		return t.node.StatAbove(ctx, ino)
	}
	if time.Since(time.Unix(0, t.silent.Load())) > service.FailureRecent {
		soon, cancel := context.WithTimeout(ctx, AboveTimeout)
		defer cancel()
		if a, err := t.node.StatAbove(soon, ino); err == nil || dc.KindOf(err) != dc.Unavailable {
			return a, err
		}
		t.silent.Store(time.Now().UnixNano())
	}
	if none, err := finder.Trashless(ctx, dir); none || err != nil {
		return file.Attr{}, err
	}
	return t.node.StatAbove(ctx, ino)
}

// discardIn finds out where the names of dir go when they are removed, and how far dir is below that tree's top. It
// leaves out the remover.
func (t *Trashes) discardIn(ctx context.Context, dir file.Ino) (d file.Discard, depth int, err error) {
	decided := false
	for ino, up := dir, 0; ino != 0 && up < maxClimb; up++ {
		var a file.Attr
		if !decided {
			a, err = t.statAboveRemoval(ctx, dir, ino)
		} else if leased, left := t.node.Leased(ino); left > 0 { // a trash around the tree is not worth a wait
			a = leased
		}
		if err != nil || a.IsTrash {
			return file.Discard{Final: a.IsTrash}, 0, err
		}
		t.Note(a)
		if !decided && a.Settings.Trash > 0 {
			d.Tree, d.Trash, depth = a.Ino, a.Trash, up
		}
		decided = decided || a.Settings.Trash != 0
		if ino == file.Root {
			break
		}
		ino = a.Parent
	}
	return d, depth, nil
}

// Around returns the trash that a lies in, or the zero Attr if it finds none before ctx ends.
func (t *Trashes) Around(ctx context.Context, a file.Attr) file.Attr {
	for dir := range file.Climb(a.Parent, func(ino file.Ino) (file.Attr, error) { return t.node.StatAbove(ctx, ino) }) {
		if dir.IsTrash {
			return dir
		}
	}
	return file.Attr{}
}

// ErrNewName refuses a name in a trash, where no quota would count it.
var ErrNewName = dc.Errorf(dc.NotOwner, "", "",
	"the directory is in a trash, which takes only what is removed; move it out of the trash first")

// Holds tells whether a directory is a trash or lies in one. It says no if the directories above do not answer
// soon, since new files must not depend on their groups.
func (t *Trashes) Holds(ctx context.Context, dir file.Ino) bool {
	if !t.seen.Load() || time.Since(time.Unix(0, t.silent.Load())) < service.FailureRecent {
		return false
	}
	soon, cancel := context.WithTimeout(ctx, AboveTimeout)
	defer cancel()
	trash := t.Around(soon, file.Attr{Parent: dir})
	if soon.Err() != nil && ctx.Err() == nil {
		t.silent.Store(time.Now().UnixNano())
	}
	return trash.IsTrash
}
