package job

import (
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/internal/backupjob"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// A purger finds the jobs to purge. It passes once over the ended jobs in the order of their ends, and looks at one
// that it has spared only when the reason for that may have ended. It belongs to the goroutine of term.purge.
type purger struct {
	keepMs   int64
	beforeMs int64 // a job that has ended before this time is old

	loaded      bool
	loadedUntil string // the last name that load has read
	nextMs      int64  // with nextID, where the pass goes on
	nextID      uint64

	after    map[string][]string  // by name, the names in its `after`, unless the job is old and does not last
	neededBy map[string]int       // how often a name is in after
	spared   map[string]sparedJob // by name, the jobs that the pass will not meet again
	later    []uint64             // to be judged in the next pass
	due      []uint64             // to be judged
	services *serviceCounts
}

type sparedJob struct {
	id      uint64
	uid     uint32
	counted bool // in services
}

// serviceCounts has each user's number of old jobs that last. It is safe for concurrent use, and nil is empty.
type serviceCounts struct {
	mu    sync.Mutex
	byUID map[uint32]int
}

func (c *serviceCounts) of(uid uint32) int {
	if c == nil {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byUID[uid]
}

func (c *serviceCounts) add(uid uint32, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUID[uid] += n; c.byUID[uid] == 0 {
		delete(c.byUID, uid)
	}
}

func newPurger(keepMs int64) *purger {
	return &purger{
		keepMs: keepMs, after: map[string][]string{}, neededBy: map[string]int{}, spared: map[string]sparedJob{},
		services: &serviceCounts{byUID: map[uint32]int{}},
	}
}

func lastingKind(k work.Job_Kind) bool { return k.Endless() || k == work.Job_CRON }

// lasts tells whether a job that has its name is kept until it is removed or replaced. The task of an SSH session is a
// service too, but cannot be started again.
func lasts(rd storage.Reader, j *work.Job) bool {
	return job.Resumable(rd, j) ||
		lastingKind(j.Kind) && job.Spec(rd, j.Id, j.Version).GetDelegation().GetSshUser() == ""
}

func (x *purger) isOld(j *work.Job) bool { return j.Ended() && j.EndedMs < x.beforeMs }

// next takes one step. It returns a job to purge, or 0, and whether further steps may find one.
func (x *purger) next(rd storage.Reader, failed []uint64) (id uint64, more bool) {
	for _, id := range job.Expired(rd, 0, len(failed)+1) { // at time 0, these are the forgotten ones
		if !slices.Contains(failed, id) {
			return id, true
		}
	}
	if !x.loaded {
		x.load(rd)
		return 0, true
	}
	if len(x.due) == 0 {
		x.advance(rd)
	}
	if len(x.due) == 0 {
		x.due, x.later = x.later, nil
		return 0, false
	}
	id, x.due = x.due[0], x.due[1:]
	if slices.Contains(failed, id) || !x.isUnused(rd, id) {
		return 0, true
	}
	return id, true
}

// isUnused tells whether a job is old and has no use. It remembers one that has.
func (x *purger) isUnused(rd storage.Reader, id uint64) bool {
	j := job.ByID(rd, id)
	return j != nil && x.isOld(j) && !x.spare(rd, j)
}

// judgeLater is for a job whose use can end without a change of it.
func (x *purger) judgeLater(id uint64) {
	if !slices.Contains(x.later, id) {
		x.later = append(x.later, id)
	}
}

// load reads what a page of jobs depends on.
func (x *purger) load(rd storage.Reader) {
	jobs := job.List(rd, x.loadedUntil, dc.MaxScanPage)
	for _, j := range jobs {
		x.noteName(rd, j.Name, j)
		x.loadedUntil = j.Name
	}
	x.loaded = len(jobs) < dc.MaxScanPage
}

// advance makes a page of the jobs due that have become old.
func (x *purger) advance(rd storage.Reader) {
	for j := range job.EndedFrom(rd, x.nextMs, x.nextID) {
		if !x.isOld(j) || len(x.due) == dc.MaxScanPage {
			return
		}
		x.due, x.nextMs, x.nextID = append(x.due, j.Id), j.EndedMs, j.Id+1
	}
}

// noteChanges takes in the jobs that commands have changed, with their names.
func (x *purger) noteChanges(rd storage.Reader, changed map[uint64]string) {
	for id, name := range changed {
		x.release(name)
		x.noteName(rd, name, job.ByName(rd, name))
		if j := job.ByID(rd, id); j != nil && x.isOld(j) { // its end may lie behind the pass
			x.due = append(x.due, id)
		}
	}
}

// noteName records what the job with a name depends on. j is nil if there is none. A job that is itself kept only for
// another keeps none, or a chain of jobs would keep all its history.
func (x *purger) noteName(rd storage.Reader, name string, j *work.Job) {
	before := x.after[name]
	delete(x.after, name)
	if j != nil && (!x.isOld(j) || lasts(rd, j)) {
		for _, d := range job.Shape(rd, j).GetAfter() {
			x.after[name] = append(x.after[name], d.Name)
			x.neededBy[d.Name]++
		}
	}
	for _, other := range before {
		if x.neededBy[other]--; x.neededBy[other] == 0 {
			delete(x.neededBy, other)
			x.release(other)
		}
	}
	if _, known := x.spared[name]; !known && job.Resumable(rd, j) { // it is not among the ended jobs
		x.spared[name] = sparedJob{id: j.Id}
	}
}

// release has the spared job of a name, if there is one, judged again.
func (x *purger) release(name string) {
	s, found := x.spared[name]
	if !found {
		return
	}
	if s.counted {
		x.services.add(s.uid, -1)
	}
	delete(x.spared, name)
	x.due = append(x.due, s.id)
}

// spare tells whether an old job still has a use, and remembers it if so.
func (x *purger) spare(rd storage.Reader, j *work.Job) bool {
	if job.ByName(rd, j.Name).GetId() != j.Id {
		kept := j.Name == backupjob.Name && slices.Contains(backupjob.Kept(rd), j.Id)
		if kept {
			x.judgeLater(j.Id)
		}
		return kept
	}
	x.noteName(rd, j.Name, j)
	lasting := lasts(rd, j)
	if !lasting && x.neededBy[j.Name] == 0 {
		return false
	}
	if x.spared[j.Name].id != j.Id {
		x.release(j.Name)
	}
	s := sparedJob{id: j.Id, uid: j.Owner.GetUid(), counted: lasting && lastingKind(j.Kind)}
	if s.counted && !x.spared[j.Name].counted {
		x.services.add(s.uid, 1)
	}
	x.spared[j.Name] = s
	return true
}
