package metrics

import (
	"context"
	"net"
	"strconv"
	"sync"
	"time"

	"missingos/srv/dc/work"
)

// jobLinger is how long a job's totals are still reported after its last task on the node has ended.
const jobLinger = 5 * time.Minute

// A Task is an attempt that runs on this node.
type Task struct {
	Job     string
	Index   uint32
	Fence   uint64 // differs for every attempt
	Service bool   // it is restarted whenever it ends
	Ingress bool   // it is root's task of the ingress
	Adopted bool   // an earlier daemon has started it
	Port    int    // that the spec's metrics field names; 0 if it has none
	Path    string // and its path; empty for /metrics
	Usage   func() *work.Usage
	Owner   uint32 // of the job
	// Dial connects to a port in the task's private network. It is nil if the task is on the host's.
	Dial func(ctx context.Context, port int) (net.Conn, error)
}

// TaskBegan counts a task that has started on this node. It does not block.
func (s *Service) TaskBegan(job string) {
	m := s.observer.tasks
	m.mu.Lock()
	defer m.mu.Unlock()
	if totals := m.totalsLocked(job); totals != nil {
		totals.starts++
	}
}

// TaskEnded gives the processor time that a task has used in all. It does not block, and may be repeated.
func (s *Service) TaskEnded(t Task, used time.Duration) {
	m := s.observer.tasks
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.ended) < maxEndedTasks {
		m.ended = append(m.ended, endedTask{t.Job, t.Fence, t.Adopted, used.Microseconds()})
	}
}

// maxEndedTasks bounds those that wait for the next observation, which does not come while the disk hangs.
// What further tasks used since their last sample is not counted.
const maxEndedTasks = 1 << 20

type endedTask struct {
	job       string
	fence     uint64
	adopted   bool
	cpuMicros int64
}

// A taskMeter sums tasks up by job, so that a job's counters do not fall when a task ends.
type taskMeter struct {
	settings Settings
	attempts map[uint64]attempt // by fence, as last observed

	mu    sync.Mutex
	jobs  map[string]*jobTotals
	ended []endedTask // since the last observation
}

type attempt struct {
	since     time.Time
	cpuMicros int64
}

type jobTotals struct {
	active            time.Time
	cpuMicros, starts int64
}

type jobUsage struct{ cpuMicros, memoryBytes, tasks int64 }

func newTaskMeter(s Settings) *taskMeter {
	return &taskMeter{settings: s, jobs: map[string]*jobTotals{}}
}

// totalsLocked notes that a job is active. It returns nil if there are more jobs than the history could hold.
func (m *taskMeter) totalsLocked(job string) *jobTotals {
	totals := m.jobs[job]
	if totals == nil {
		if len(m.jobs) >= m.settings.MaxSeries {
			return nil
		}
		totals = &jobTotals{}
		m.jobs[job] = totals
	}
	totals.active = time.Now()
	return totals
}

func (m *taskMeter) observe(o *observation, tasks []Task, dropped map[string]int) {
	attempts, usage := make(map[uint64]attempt, len(tasks)), map[string]jobUsage{}
	for _, t := range tasks {
		before, known := m.attempts[t.Fence]
		u := t.Usage()
		if !known {
			before.since = time.Now()
			if t.Adopted { // the earlier daemon has counted that time for the job
				before.cpuMicros = u.CpuMicros
			}
		}
		now := attempt{before.since, max(before.cpuMicros, u.CpuMicros)}
		attempts[t.Fence] = now
		sum := usage[t.Job]
		usage[t.Job] = jobUsage{
			sum.cpuMicros + now.cpuMicros - before.cpuMicros, sum.memoryBytes + u.MemoryBytes, sum.tasks + 1,
		}
		// The short tasks of an array would each leave series of a single sample.
		if t.Service || time.Since(now.since) >= m.settings.Interval/2 {
			index := strconv.Itoa(int(t.Index))
			o.add(taskCPU, seconds(float64(now.cpuMicros)/1e6), t.Job, index)
			o.add(taskMemory, float64(u.MemoryBytes), t.Job, index)
			o.add(taskProcs, float64(u.Processes), t.Job, index)
		}
	}
	m.addEnded(attempts, usage)
	m.attempts = attempts
	for job, totals := range m.update(usage) {
		o.add(jobCPU, seconds(float64(totals.cpuMicros)/1e6), job)
		o.add(jobStarts, float64(totals.starts), job)
		o.add(jobMemory, float64(usage[job].memoryBytes), job)
		o.add(jobRunning, float64(usage[job].tasks), job)
		o.add(jobDropped, float64(dropped[job]), job)
	}
}

// addEnded adds to usage what tasks have used after their last sample. They stay in attempts for one more round.
func (m *taskMeter) addEnded(attempts map[uint64]attempt, usage map[string]jobUsage) {
	m.mu.Lock()
	ended := m.ended
	m.ended = nil
	m.mu.Unlock()
	for _, t := range ended {
		before, known := attempts[t.fence]
		if !known {
			before, known = m.attempts[t.fence]
		}
		if !known && t.adopted {
			continue
		}
		sum := usage[t.job]
		sum.cpuMicros += max(0, t.cpuMicros-before.cpuMicros)
		usage[t.job], attempts[t.fence] = sum, attempt{time.Now(), max(t.cpuMicros, before.cpuMicros)}
	}
}

// update adds what jobs have used since the last call, and returns the totals of those that were active lately.
func (m *taskMeter) update(usage map[string]jobUsage) map[string]jobTotals {
	m.mu.Lock()
	defer m.mu.Unlock()
	for job, u := range usage {
		if totals := m.totalsLocked(job); totals != nil {
			totals.cpuMicros += u.cpuMicros
		}
	}
	recent := make(map[string]jobTotals, len(m.jobs))
	for job, totals := range m.jobs {
		if time.Since(totals.active) > jobLinger {
			delete(m.jobs, job)
		} else {
			recent[job] = *totals
		}
	}
	return recent
}
