package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// maxRanksPerNode bounds a step with --overcommit.
const maxRanksPerNode = 512

// A jobShare is what a running job has.
type jobShare struct {
	job   string   // its directory in /dc/jobs
	hosts []string // node i is that of its task i, unless it is an array
	cores int      // on each node
	gpus  int      // likewise

	jobTasks, jobTasksPerNode int // the defaults of a step
}

// A stepLayout is what a step needs of a jobShare.
type stepLayout struct {
	ranks    []int // on each node that it uses
	cores    int   // for each rank
	gpus     []int // on each node that it uses; nil if it shares all
	allowed  []int // the nodes that it may use
	required []int // those of them that it must use

	askedGPUs  int  // the most on one node, which may be more than the job has
	sharesGPUs bool // it asks for all GPUs of its nodes, so it waits for none, like a step that asks for none
}

var errTooManyCores = errors.New("More processors requested than permitted")

// plan lays out a step's ranks in blocks, as evenly as its options allow.
func (a *jobShare) plan(o *stepOptions) (*stepLayout, error) {
	l := &stepLayout{cores: max(1, o.cpusPerTask)}
	for i, name := range a.hosts {
		if i >= o.firstNode && !slices.Contains(o.exclude, name) {
			if l.allowed = append(l.allowed, i); slices.Contains(o.nodelist, name) {
				l.required = append(l.required, i)
			}
		}
	}
	if len(l.required) < len(o.nodelist) || len(l.allowed) < max(1, o.nodes) ||
		o.nodes > 0 && len(o.nodelist) > o.maxNodes {
		return nil, errNoSuchNodes
	}
	nodes := min(cmp.Or(o.maxNodes, len(o.nodelist), len(l.allowed)), len(l.allowed))
	shape := jobspec.Sbatch{Nodes: nodes, Tasks: o.tasks, TasksPerNode: o.tasksPerNode}
	fit := a.cores / l.cores
	switch {
	case o.tasks > 0 && o.tasksPerNode > 0 && o.nodes == 0 && o.nodelist == nil:
		shape.Nodes = min(nodes, (o.tasks+o.tasksPerNode-1)/o.tasksPerNode)
	case o.tasks > 0:
	case o.tasksPerNode > 0:
		shape.Tasks = nodes * o.tasksPerNode
	default: // the job's own share of these nodes
		each := max(1, min(fit, cmp.Or(a.jobTasksPerNode, (a.jobTasks+len(a.hosts)-1)/len(a.hosts))))
		shape.Tasks, shape.TasksPerNode = min(a.jobTasks, nodes*each), min(a.jobTasksPerNode, each)
	}
	if shape.Nodes = min(shape.Nodes, shape.Tasks); shape.Nodes < len(l.required) {
		l.allowed, l.required = l.required, nil
	}
	if shape.TasksPerNode > 0 && shape.Tasks > shape.Nodes*shape.TasksPerNode {
		return nil, errTooManyCores
	}
	l.ranks = shape.Layout()
	switch most := slices.Max(l.ranks); {
	case most > fit && !o.overcommit:
		return nil, errTooManyCores
	case most > max(fit, maxRanksPerNode):
		return nil, fmt.Errorf("more than %d tasks on a node (maxRanksPerNode)", maxRanksPerNode)
	}
	l.gpus, l.askedGPUs = a.planGPUs(o, l.ranks)
	l.sharesGPUs = len(l.gpus) > 0 && slices.Min(l.gpus) == a.gpus
	return l, nil
}

// choose returns the nodes for l.ranks, or nil if too few are free. take tries to get, on a node, what
// l.ranks[i] need.
func (l *stepLayout) choose(take func(node, i int) bool) (nodes []int) {
	for _, node := range l.allowed {
		_, required := slices.BinarySearch(l.required, node)
		later, _ := slices.BinarySearch(l.required, node+1)
		switch room := len(l.ranks) - len(nodes) - len(l.required[later:]); {
		case room > 0 && take(node, len(nodes)):
			nodes = append(nodes, node)
		case required:
			return nil
		}
	}
	if len(nodes) < len(l.ranks) {
		return nil
	}
	return nodes
}

// A reservation is a step's number and its share of the job.
type reservation struct {
	id    int
	nodes []int
	gpus  [][]int  // on each of them, as positions among the job's; nil if it shares all
	file  *os.File // has a lock on one byte for each core and GPU, which the kernel releases however srun ends
}

// stepsDir is where the steps of a task keep their state.
func (e *Env) stepsDir() (string, error) {
	task := e.getenv(jobspec.TaskDirVariable)
	if task == "" {
		return "", errors.New("this is not a task of sbatch or srun")
	}
	dir := filepath.Join(task, ".steps")
	return dir, os.MkdirAll(dir, 0o700)
}

// reserve waits until other steps leave enough cores and GPUs, unless the step is to overlap with them. busy is called
// when it begins to wait.
func (a *jobShare) reserve(
	ctx context.Context, dir string, l *stepLayout, overlap bool, busy func(),
) (*reservation, error) {
	pause := retry.Backoff{First: 20 * time.Millisecond, Max: time.Second, Jitter: retry.Below}
	for first := true; ; first = false {
		f, err := os.OpenFile(filepath.Join(dir, "cores"), os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		r := &reservation{file: f}
		if err = a.tryReserve(r, l, overlap); err == nil && r.nodes != nil {
			return r, nil
		}
		if f.Close(); err != nil {
			return nil, err
		}
		if first {
			busy()
		}
		if !pause.Wait(ctx) {
			return nil, ctx.Err()
		}
	}
}

// tryReserve leaves the file locked as a whole if it fails, so that nobody sees what it has taken meanwhile.
func (a *jobShare) tryReserve(r *reservation, l *stepLayout, overlap bool) error {
	fd := r.file.Fd()
	if err := unix.Flock(int(fd), unix.LOCK_EX); err != nil {
		return err
	}
	shares := l.gpus != nil && (overlap || l.sharesGPUs)
	if a.takeNodes(r, l, overlap, shares, true); r.nodes == nil && shares {
		byteRange{fd: fd}.release() // a size of 0 is the whole file
		a.takeNodes(r, l, overlap, shares, false)
	}
	if r.nodes == nil {
		return nil
	}
	digits, err := io.ReadAll(r.file)
	if r.id, _ = strconv.Atoi(string(digits)); err == nil {
		_, err = r.file.WriteAt([]byte(strconv.Itoa(r.id+1)), 0)
	}
	return errors.Join(err, unix.Flock(int(fd), unix.LOCK_UN))
}

// takeNodes fills in the nodes and GPUs of r. Steps that may share GPUs lock them in a range of their own, so that they
// avoid each other where they can, and hold up no other step. Without lockGPUs a step gets the first ones.
func (a *jobShare) takeNodes(r *reservation, l *stepLayout, overlap, shares, lockGPUs bool) {
	fd, firstGPU := r.file.Fd(), len(a.hosts)*a.cores
	if shares {
		firstGPU += len(a.hosts) * a.gpus
	}
	r.gpus = nil
	r.nodes = l.choose(func(node, i int) bool {
		cores := byteRange{fd, node * a.cores, a.cores}
		if !overlap {
			if _, ok := cores.take(min(l.ranks[i]*l.cores, a.cores)); !ok {
				return false
			}
		}
		if l.gpus == nil {
			return true
		}
		gpus, ok := firstGPUs(l.gpus[i]), true
		if lockGPUs {
			gpus, ok = byteRange{fd, firstGPU + node*a.gpus, a.gpus}.take(l.gpus[i])
		}
		if !ok {
			cores.release()
			return false
		}
		r.gpus = append(r.gpus, gpus)
		return true
	})
}

// A byteRange stands for the cores or the GPUs of a node, in the file of a reservation.
type byteRange struct {
	fd          uintptr
	first, size int
}

// take locks so many bytes, or none, and returns their positions.
func (b byteRange) take(count int) (taken []int, ok bool) {
	for at := 0; at < b.size && len(taken) < count; at++ {
		span := &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(b.first + at), Len: 1}
		if unix.FcntlFlock(b.fd, unix.F_OFD_SETLK, span) == nil {
			taken = append(taken, at)
		}
	}
	if len(taken) < count {
		b.release()
		return nil, false
	}
	return taken, true
}

func (b byteRange) release() {
	span := &unix.Flock_t{Type: unix.F_UNLCK, Start: int64(b.first), Len: int64(b.size)}
	_ = unix.FcntlFlock(b.fd, unix.F_OFD_SETLK, span) // or else closing the file does it
}
