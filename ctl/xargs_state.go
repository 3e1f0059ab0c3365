package ctl

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// An xargsState is what --resume needs. The results themselves are in the jobs, which are kept until the run is over.
type xargsState struct {
	Jobs    []string       // their names; the file NAME.json lists the tasks of each
	Next    map[string]int // of each job, the first of the consecutive tasks that it has got after those
	Input   inputPrefix    // the part from which tasks were submitted
	Printed int            // all tasks before this one
	Failed  int            // of those
	Status  int            // the exit status so far

	env     *Env
	area    scratchArea
	dir     *scratch
	changed bool
	saved   time.Time
}

func (s *xargsState) load(path string) (err error) {
	if _, err = os.Stat(path + "/state.json"); err != nil { // its maker may be about to take the lock
		return err
	}
	if s.dir, err = s.area.open(path, isLeftByARun); err != nil {
		return err
	}
	if err = readStatus(s.dir.path+"/state", s); err != nil {
		s.dir.close()
		return fmt.Errorf("cannot resume from %s: %w", path, err)
	}
	return nil
}

func (s *xargsState) save() error {
	text, _ := json.Marshal(s)
	err := s.dir.publish("state.json", text)
	s.changed, s.saved = err != nil, time.Now()
	return err
}

// checkpoint limits what is printed twice if dcctl is killed.
func (s *xargsState) checkpoint() {
	if s.changed && time.Since(s.saved) >= lookEvery {
		_ = s.save() // the next one tries again
	}
}

// advance notes that a task is printed.
func (s *xargsState) advance(status int) {
	if status != ExitDone {
		s.Failed++
	}
	s.Printed, s.Status, s.changed = s.Printed+1, max(s.Status, status), true
	s.checkpoint()
}

// addJob comes before the submission, so that no job runs of which --resume does not know.
func (s *xargsState) addJob(job *xargsJob) error {
	text, _ := json.Marshal(job.tasks)
	if err := os.WriteFile(s.dir.path+"/"+job.name+".json", text, 0o600); err != nil {
		return s.dir.withName(err)
	}
	if s.Next == nil {
		s.Next = map[string]int{}
	}
	s.Jobs, s.Next[job.name] = append(s.Jobs, job.name), job.next
	return s.save()
}

// retireJobs removes the jobs and their files once all of their results are printed, so that endless input does not
// fill the cluster.
func (s *xargsState) retireJobs() error {
	jobs, next := s.Jobs, s.Next
	s.Jobs, s.Next = nil, nil
	if err := s.save(); err != nil {
		s.Jobs, s.Next = jobs, next
		return err
	}
	s.removeJobs(jobs)
	entries, _ := os.ReadDir(s.dir.path) // what stays is removed with the directory
	for _, e := range entries {
		if job, _, _ := strings.Cut(e.Name(), "."); slices.Contains(jobs, job) {
			_ = os.Remove(s.dir.path + "/" + e.Name())
		}
	}
	return nil
}

func (s *xargsState) jobDir(job string) string { return s.area.mount + "/jobs/" + job }

// isGone is also true if another user has taken the job's name since.
func (s *xargsState) isGone(job string) bool {
	_, err := s.area.statOwn(s.jobDir(job))
	return errors.Is(err, os.ErrNotExist)
}

// loadJob gives nil for a job that is gone.
func (s *xargsState) loadJob(name string) (*xargsJob, error) {
	if s.isGone(name) {
		return nil, nil
	}
	job := &xargsJob{name: name, next: s.Next[name], resumed: true}
	if job.next > 0 {
		job.added = s.Input.Tasks - job.next // at most
	}
	return job, readStatus(s.dir.path+"/"+name, &job.tasks)
}

// unused tells whether no task can have run, as when the first spec was refused.
func (s *xargsState) unused() bool {
	return s.Printed == 0 && (len(s.Jobs) == 0 || len(s.Jobs) == 1 && s.isGone(s.Jobs[0]))
}

// suspend kills the running tasks, and leaves the state for --resume.
func (s *xargsState) suspend() {
	defer s.dir.close()
	if err := s.save(); err != nil {
		fmt.Fprintln(s.env.Stderr, "dcctl: --resume may repeat the last output:", err)
	}
	if len(s.Jobs) == 0 {
		return
	}
	if last := s.Jobs[len(s.Jobs)-1]; !s.isGone(last) {
		if err := killJob(s.jobDir(last)); err != nil {
			fmt.Fprintln(s.env.Stderr, "dcctl: the tasks go on:", err)
		}
	}
}

func (s *xargsState) discard() {
	s.removeJobs(s.Jobs)
	s.env.removeScratch(s.dir)
}

func (s *xargsState) removeJobs(jobs []string) {
	for _, job := range jobs {
		if !s.isGone(job) {
			s.env.removeJob(s.jobDir(job))
		}
	}
}
