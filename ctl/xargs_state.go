package ctl

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

// An xargsState is what --resume needs. The results themselves are in the jobs, which are kept until the run is over.
type xargsState struct {
	Jobs    []string // their names; the file NAME.json lists the tasks of each
	Printed int      // all tasks before this one
	Failed  int      // of those
	Status  int      // the exit status so far

	env     *Env
	area    scratchArea
	dir     *scratch
	changed bool
	saved   time.Time
}

// openXargsState resumes or replaces an interrupted run with this identity, or else begins a run.
func openXargsState(env *Env, area scratchArea, identity string, resume bool) (*xargsState, error) {
	earlier, err := area.sweep(identity)
	if err != nil && resume {
		return nil, err
	}
	for _, path := range earlier {
		s := &xargsState{env: env, area: area}
		switch err := s.load(path); {
		case errors.Is(err, os.ErrNotExist):
		case resume && errors.Is(err, syscall.EWOULDBLOCK):
			return nil, errors.New("cannot resume: another dcctl is running this command on this input")
		case resume:
			return s, err
		case err == nil:
			s.discard()
		}
	}
	if resume {
		fmt.Fprintln(env.Stderr, "dcctl: no interrupted run has this command, input and directory; starting a new one")
	}
	dir, err := area.create(area.newName(identity))
	return &xargsState{env: env, area: area, dir: dir}, err
}

func (s *xargsState) load(path string) (err error) {
	if _, err = os.Stat(path + "/state.json"); err != nil { // its maker may be about to take the lock
		return err
	}
	if s.dir, err = lockScratch(path); err != nil {
		return err
	}
	if err = readStatus(path+"/state", s); err != nil {
		s.dir.lock.Close()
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
func (s *xargsState) addJob(job string, tasks []int) error {
	text, _ := json.Marshal(tasks)
	if err := os.WriteFile(s.dir.path+"/"+job+".json", text, 0o600); err != nil {
		return err
	}
	s.Jobs = append(s.Jobs, job)
	return s.save()
}

func (s *xargsState) jobDir(job string) string { return s.area.mount + "/jobs/" + job }

// isGone is also true if another user has taken the job's name since.
func (s *xargsState) isGone(job string) bool {
	_, err := s.area.statOwn(s.jobDir(job))
	return errors.Is(err, os.ErrNotExist)
}

// tasksOf returns none for a job that is gone.
func (s *xargsState) tasksOf(job string) (tasks []int, err error) {
	if !s.isGone(job) {
		err = readStatus(s.dir.path+"/"+job, &tasks)
	}
	return tasks, err
}

// unused tells whether no task can have run, as when the first spec was refused.
func (s *xargsState) unused() bool {
	return s.Printed == 0 && (len(s.Jobs) == 0 || len(s.Jobs) == 1 && s.isGone(s.Jobs[0]))
}

// suspend kills the running tasks, and leaves the state for --resume.
func (s *xargsState) suspend() {
	defer s.dir.lock.Close()
	if err := s.save(); err != nil {
		fmt.Fprintln(s.env.Stderr, "dcctl: --resume may repeat the last output:", err)
	}
	if last := s.Jobs[len(s.Jobs)-1]; !s.isGone(last) {
		if err := killJob(s.jobDir(last)); err != nil {
			fmt.Fprintln(s.env.Stderr, "dcctl: the tasks go on:", err)
		}
	}
}

func (s *xargsState) discard() {
	for _, job := range s.Jobs {
		if !s.isGone(job) {
			s.env.removeJob(s.jobDir(job))
		}
	}
	s.env.removeScratch(s.dir)
}
