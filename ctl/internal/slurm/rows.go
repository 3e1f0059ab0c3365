package slurm

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/ranges"
	"missingos/srv/dc/work"
)

// minJobAge is how long squeue and scontrol list a job that has ended, as in Slurm's default configuration.
const minJobAge = 300 * time.Second

// A viewer is what a command needs beside the jobs to show them.
type viewer struct {
	*idNames
	now time.Time
}

func (e *Env) viewer() *viewer { return &viewer{e.idNames(), time.Now()} }

// A jobRow is a line of squeue or sacct, or a record of scontrol.
type jobRow struct {
	*element
	view    *viewer
	indexes []int // if it stands for several elements of an array; element is then the first
	batch   bool  // it is the step that runs the script
}

// rows returns those of the elements that keep accepts. With fold, the elements of an array that have never started
// share one row for each state.
func (v *viewer) rows(jobs []job, fold bool, keep func(*element) bool) (rows []jobRow) {
	for _, j := range jobs {
		shared := map[state]int{}
		for i := range j.elements {
			el := &j.elements[i]
			switch at, begun := shared[el.state]; {
			case !keep(el):
			case !fold || el.startMs != 0:
				rows = append(rows, jobRow{element: el, view: v})
			case begun:
				rows[at].indexes = append(rows[at].indexes, el.index)
			default:
				shared[el.state] = len(rows)
				rows = append(rows, jobRow{element: el, view: v, indexes: []int{el.index}})
			}
		}
	}
	return rows
}

// arrayTasks returns the row's indexes, such as 3 or 3-9%2; "" if the job is no array.
func (r jobRow) arrayTasks() string {
	switch a := r.job.Array; {
	case a == nil:
		return ""
	case len(r.indexes) < 2:
		return strconv.Itoa(r.index)
	case a.Parallel > 0:
		return fmt.Sprintf("%s%%%d", ranges.Numbers(r.indexes), a.Parallel)
	}
	return ranges.Numbers(r.indexes)
}

func (r jobRow) shownID() string {
	if len(r.indexes) > 1 {
		return fmt.Sprintf("%d_[%s]", r.job.ID, r.arrayTasks())
	}
	return r.id() + r.stepSuffix()
}

func (r jobRow) shownRawID() string { return strconv.FormatUint(r.rawID, 10) + r.stepSuffix() }

func (r jobRow) stepSuffix() string {
	if r.batch {
		return ".batch"
	}
	return ""
}

func (r jobRow) userName() string  { return r.view.user(r.job.UID) }
func (r jobRow) groupName() string { return r.view.group(r.job.GID) }
func (r jobRow) uid() int64        { return int64(r.job.UID) }
func (r jobRow) gid() int64        { return int64(r.job.GID) }
func (r jobRow) partition() string { return r.job.partition() }
func (r jobRow) account() string   { return r.job.account() }
func (r jobRow) why() string       { return cmp.Or(r.reason, "None") }
func (r jobRow) submitted() string { return formatDate(r.job.SubmittedMs, "") }

func (r jobRow) nodeCount() int64 {
	if r.job.Array != nil || r.batch {
		return 1
	}
	return int64(r.job.Count)
}

func (r jobRow) nodeList() string {
	if r.batch {
		return r.batchHost()
	}
	return ranges.Fold(r.nodes)
}

// batchHost returns the node of the script, or "".
func (r jobRow) batchHost() string {
	if len(r.nodes) == 0 {
		return ""
	}
	return r.nodes[0]
}

// roundedCores counts a part of a core as one.
func roundedCores(milli int64) int64 { return (milli + 999) / 1000 }

func (r jobRow) coresPerNode() int64  { return max(1, roundedCores(r.job.Need.MilliCPU)) }
func (r jobRow) cores() int64         { return r.nodeCount() * r.coresPerNode() }
func (r jobRow) memoryPerNode() int64 { return r.job.Need.MemoryMiB }
func (r jobRow) memory() string       { return work.Memory.Format(r.nodeCount() * r.memoryPerNode()) }

// resources lists what the row reserves, as cpu=2,mem=1G,node=1.
func (r jobRow) resources() string {
	return fmt.Sprintf("cpu=%d,mem=%s,node=%d", r.cores(), r.memory(), r.nodeCount()) +
		gpuResource(r.nodeCount()*r.job.Need.GPU)
}

func gpuResource(gpus int64) string {
	if gpus == 0 {
		return ""
	}
	return fmt.Sprintf(",gres/gpu=%d", gpus)
}

func (r jobRow) gpusPerNode() string {
	if r.job.Need.GPU == 0 {
		return "N/A"
	}
	return fmt.Sprintf("gres:gpu:%d", r.job.Need.GPU)
}

func (r jobRow) requeue() int64 {
	if r.job.NoRequeue {
		return 0
	}
	return 1
}

// elapsed is in seconds, as the difference of the start and the end that are shown.
func (r jobRow) elapsed() int64 {
	if r.startMs == 0 {
		return 0
	}
	return max(0, cmp.Or(r.endMs, r.view.now.UnixMilli())/1000-r.startMs/1000)
}

func (r jobRow) limit() int64 { return r.job.TimeMs / 1000 }

func (r jobRow) left() int64 { return max(0, r.limit()-r.elapsed()) }

// limited writes seconds that only a job with a time limit has.
func (r jobRow) limited(seconds int64, format func(int64) string) string {
	if r.job.TimeMs == 0 {
		return "UNLIMITED"
	}
	return format(seconds)
}

// expectedEndMs is the end, or that of the time limit, or 0.
func (r jobRow) expectedEndMs() int64 {
	if r.state.onNodes() && r.job.TimeMs > 0 {
		return r.startMs + r.job.TimeMs
	}
	return r.endMs
}

// exitCode returns STATUS:SIGNAL of the script. A task's exit code does not tell a signal from a status above 128, so
// it counts as a signal only if the job was ended from outside.
func (r jobRow) exitCode() string {
	const signalled = 128
	switch {
	case r.state == outOfMemory:
		return "0:125" // Slurm's mark for it
	case r.state == failed:
		return fmt.Sprintf("%d:0", max(1, r.exit))
	case r.exit > signalled:
		return fmt.Sprintf("0:%d", r.exit-signalled)
	}
	return fmt.Sprintf("%d:0", max(0, r.exit))
}

func (r jobRow) dependency() string {
	var parts []string
	for _, d := range r.job.After {
		word := map[string]string{
			work.Word(work.Dependency_SUCCEEDED): "afterok", work.Word(work.Dependency_FAILED): "afternotok",
		}[d.On]
		parts = append(parts, fmt.Sprintf("%s:%d(unfulfilled)", cmp.Or(word, "afterany"), d.ID))
	}
	return orNull(strings.Join(parts, ","))
}

func orNull(text string) string { return cmp.Or(text, "(null)") }

// here gives a path of a spec as the caller reaches it.
func (r jobRow) here(path string) string {
	if rest, ok := strings.CutPrefix(path, "/dc/"); ok {
		if mount, err := r.view.env.Mount(); err == nil {
			return mount + "/" + rest
		}
	}
	return path
}

// file fills in the name pattern of a stream.
func (r jobRow) file(pattern string) string {
	return orNull(r.here(r.job.spec().Path(pattern, jobspec.Instance{
		Attempt: &work.Attempt{Job: r.job.ID, Task: r.task}, Node: r.batchHost(), User: r.userName(), IDs: r.job.IDs,
	})))
}

func (r jobRow) stdin() string   { return r.file(cmp.Or(r.job.Stdin, r.defaultStdin())) }
func (r jobRow) stdout() string  { return r.file(r.job.Stdout) }
func (r jobRow) stderr() string  { return r.file(r.job.Stderr) }
func (r jobRow) workdir() string { return r.here(r.job.Workdir) }

// defaultStdin is unknown if the job's paths are hidden.
func (r jobRow) defaultStdin() string {
	if r.job.Workdir == "" {
		return ""
	}
	return "/dev/null"
}
