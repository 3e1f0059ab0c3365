package slurm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// A query selects jobs: those that ids name, or else the live ones and those that have ended since a time.
type query struct {
	ids   []jobID
	since time.Time // zero: only live jobs
	uids  []uint32  // if set, or with mine, only those users' jobs
	mine  bool
	names []string // if set, only jobs that were submitted with one of them
}

// A job is a batch job. Its Dir is below /dc/jobs, and its Name is the one that it was submitted with.
type job struct {
	*work.BatchJob
	// elements are what Slurm calls jobs: one for each task of an array, and otherwise one for the whole job. After a
	// query with ids, only those that the ids name are here.
	elements []element
	partial  bool    // some elements were left out
	namedBy  []jobID // those ids of the query that name some of it
}

func (j *job) ended() bool { return j.EndedMs != 0 }

// stopping tells whether the job starts no more tasks.
func (j *job) stopping() bool { return j.ended() || j.Phase == work.Word(work.Job_STOPPING) }

// spec returns a spec with the name and the indexes of j.
func (j *job) spec() *jobspec.Spec {
	s := &jobspec.Spec{Sbatch: jobspec.Sbatch{Name: j.Name, Array: j.Array != nil}}
	if a := j.Array; a != nil {
		s.First, s.Step, s.Indexes = a.First, a.Step, a.Indexes
	}
	return s
}

// jobs returns what a query selects and the caller may read, in the order of ids. Unknown ids are left out.
func (e *Env) jobs(ctx context.Context, q query) ([]job, error) {
	found := map[uint64]*work.BatchJob{}
	for _, request := range q.requests() {
		text, err := json.Marshal(request)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
		lines, err := decodeLines[*work.BatchJob](e.call(".dc/query", text))
		if err != nil {
			return nil, err
		}
		for _, b := range lines {
			found[b.ID] = b
		}
	}
	return q.pick(found), nil
}

// pick makes jobs of the answers to a query, with the elements that it names.
func (q *query) pick(found map[uint64]*work.BatchJob) (jobs []job) {
	ids := slices.SortedFunc(slices.Values(q.ids), func(a, b jobID) int { return cmp.Compare(a.number, b.number) })
	for _, id := range slices.Sorted(maps.Keys(found)) {
		j := newJob(found[id])
		if len(ids) > 0 {
			j.narrow(ids)
		}
		if len(j.elements) > 0 {
			jobs = append(jobs, *j)
		}
	}
	return jobs
}

// requests splits a query that has many ids.
func (q *query) requests() (all []work.BatchQuery) {
	r := work.BatchQuery{UIDs: q.uids, Mine: q.mine, Names: q.names}
	if len(q.ids) == 0 {
		if !q.since.IsZero() {
			r.SinceMs = new(q.since.UnixMilli())
		}
		return []work.BatchQuery{r}
	}
	for some := range slices.Chunk(q.ids, work.MaxBatchQueryItems/2) {
		r.IDs = nil
		for _, id := range some {
			r.IDs = append(r.IDs, id.number)
		}
		all = append(all, r)
	}
	return all
}

// decodeLines reads the answer of a file below /dc/jobs/.dc that has a line of JSON for each T.
func decodeLines[T any](text []byte, err error) (all []T, _ error) {
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w; Slurm's commands need a running daemon of release 0.13 or later", err)
	}
	for d := json.NewDecoder(bytes.NewReader(text)); err == nil && d.More(); {
		var v T
		err = d.Decode(&v)
		all = append(all, v)
	}
	return all, err
}

// narrow keeps the elements that ids name, which are sorted by their numbers.
func (j *job) narrow(ids []jobID) {
	at, _ := slices.BinarySearchFunc(ids, j.ID, func(id jobID, n uint64) int { return cmp.Compare(id.number, n) })
	named := make([]bool, len(j.elements))
	for ; at < len(ids) && ids[at].number-j.ID < uint64(max(1, j.IDs)); at++ {
		positions := j.positions(&ids[at])
		for _, i := range positions {
			named[i] = true
		}
		if len(positions) > 0 {
			j.namedBy = append(j.namedBy, ids[at])
		}
	}
	kept := j.elements[:0]
	for i, el := range j.elements {
		if named[i] {
			kept = append(kept, el)
		}
	}
	j.elements, j.partial = kept, len(kept) < len(named)
}

// positions returns where the elements are that an id selects, while j has all of them. The id's number is one of j's.
func (j *job) positions(id *jobID) (found []int) {
	switch {
	case id.number != j.ID:
		if i := int(id.number - j.ID); i < len(j.elements) && id.selects(&j.elements[i]) {
			return []int{i}
		}
	case id.indexes == nil:
		for i := range j.elements {
			found = append(found, i)
		}
	case j.Array != nil:
		for _, index := range id.indexes {
			i, ok := slices.BinarySearchFunc(j.elements, index, func(el element, n int) int { return el.index - n })
			if ok {
				found = append(found, i)
			}
		}
	}
	return found
}

// An element is one job in Slurm's sense.
type element struct {
	job   *job
	task  uint32 // its number in tasks/; 0 in a job of several nodes
	index int    // in its array
	rawID uint64 // the job's id, unless its array has reserved one for it
	state state
	// reason is why it is pending or has failed, in Slurm's words; "" if there is none.
	reason   string
	restarts uint32

	// These are set once it has been placed.
	nodes   []string   // in the order of its tasks
	gpus    [][]uint32 // on each of them, while it runs
	startMs int64
	// These are set once it has ended. exit is that of a task: see dc-jobs.
	endMs int64
	exit  int32
	usage work.BatchUsage // on all its nodes
}

// id returns the id that Slurm prints, such as 12 or 12_3.
func (el *element) id() string {
	if el.job.Array == nil {
		return strconv.FormatUint(el.job.ID, 10)
	}
	return fmt.Sprintf("%d_%d", el.job.ID, el.index)
}

// dir returns the directory of its task, below /dc/jobs.
func (el *element) dir() string { return fmt.Sprintf("%s/tasks/%d", el.job.Dir, el.task) }
