package work

import (
	"fmt"
	"slices"
)

// Limits of a map/reduce job. Together they stay below dc.MaxJobTasks.
const (
	MaxSplits        = 90_000
	MaxReducers      = 1000
	MaxBackups       = 1000
	MaxLocatedSplits = 4096 // that are placed near their blocks
	MaxSplitNodes    = 3    // that are remembered for each of those
)

// ExitPermanent is the exit status of a map/reduce task that would fail again, and is therefore not retried.
const ExitPermanent = 78

// Type is the job's type as a spec names it.
func (j *Job) Type() string {
	if j.Stages != nil {
		return "mapreduce"
	}
	return Word(j.Kind)
}

// Cleaning tells whether a map/reduce job waits only for the leader to remove its scratch files.
func (j *Job) Cleaning() bool {
	return j.Stages != nil && !j.Ended() && j.Top > 0 && len(j.Placed) == 0 &&
		(j.Phase == Job_STOPPING || j.Pending() == 0)
}

// Publisher is the task that publishes the output.
func (s *Stages) Publisher() uint32 { return 1 + s.Splits + s.Reducers }

// BackupOf returns the task whose work a backup repeats. It is 0 for other tasks, and if s is nil.
func (s *Stages) BackupOf(task uint32) uint32 {
	if s == nil || task <= s.Publisher() {
		return 0
	}
	return s.Backups[task-s.Publisher()-1]
}

// Twin returns the other task that does the same work, or 0 if there is none.
func (s *Stages) Twin(task uint32) uint32 {
	if at := slices.Index(s.Backups, task); at >= 0 {
		return s.Publisher() + 1 + uint32(at)
	}
	return s.BackupOf(task)
}

// Describe names the work of a task.
func (s *Stages) Describe(task uint32) string {
	switch {
	case task == 0:
		return "plan"
	case task <= s.Splits:
		return fmt.Sprintf("split %d", task-1)
	case task < s.Publisher():
		return fmt.Sprintf("reducer %d", task-1-s.Splits)
	case task == s.Publisher():
		return "publish"
	}
	return s.Describe(s.BackupOf(task))
}
