package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
)

const lookEvery = 200 * time.Millisecond

type jobStatus struct {
	Phase, Type, Update, Reason, Problem, Detail, Pulling                           string
	Desired, Running, Ready, Pending, Succeeded, Failed, Stopped, Version, Outdated int
	OOM                                                                             int
}

func readStatus(path string, v any) error {
	text, err := os.ReadFile(path + ".json")
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}

func (s *jobStatus) endless() bool { return s.Type == "service" || s.Type == "system" }

func (s *jobStatus) problemLine() string {
	if s.Problem == "" {
		return ""
	}
	return s.Problem + ": " + s.Detail + "\n"
}

// isWaiting tells whether a job waits for other jobs, its image or a node. That does not count for update.deadline.
func (s *jobStatus) isWaiting() bool {
	return s.Phase == "waiting" || s.Pulling != "" || s.Pending > 0 && s.Problem != "restart-loop"
}

// isOverdue tells whether a service's tasks have run for update.deadline without getting ready. The scheduler applies
// that deadline only to updates, and not to those with docker: true and without a rollback.
func (s *jobStatus) isOverdue(dir string, waited time.Duration) bool {
	if !s.endless() || s.Problem == "" || s.isWaiting() {
		return false
	}
	text, _ := os.ReadFile(dir + "/spec.yaml")
	spec, err := jobspec.Parse(text)
	return err == nil && waited > spec.Update.Deadline && (s.Update == "done" || spec.ForwardOnly())
}

func (s *jobStatus) String() string {
	done, text := s.Succeeded+s.Failed+s.Stopped, fmt.Sprintf("done, %d running, %d failed", s.Running, s.Failed)
	if s.endless() {
		done, text = s.Ready, fmt.Sprintf("ready, %d outdated", s.Outdated)
	}
	return progressBar(done, s.Desired) + " " + text
}

type ending struct {
	text []byte
	err  error
}

// awaitEnd reads a file `wait` in the background. If nobody waits for that, the blocked thread goes with the process.
func awaitEnd(dir string) <-chan ending {
	c := make(chan ending, 1)
	go func() {
		text, err := os.ReadFile(dir + "/wait")
		c <- ending{text, err}
	}()
	return c
}

// showProgress returns when a job has ended, or a service is as its spec says or cannot be.
func showProgress(ctx context.Context, env *Env, dir string) error {
	say := func(text string, good bool) error {
		env.showLine("")
		if fmt.Fprint(env.Stderr, text); !good {
			return exitError(exitJobFailed)
		}
		return nil
	}
	defer env.showLine("")
	began := time.Now()
	for ended, version := awaitEnd(dir), 0; ; {
		var s jobStatus
		if err := readStatus(dir+"/status", &s); err != nil {
			return err
		}
		followed := s.endless() && s.Pulling == "" // an update gets its version after its pull
		if followed {
			version = cmp.Or(version, s.Version) // a later one is its rollback, or has replaced it
		}
		if s.isWaiting() {
			began = time.Now()
		}
		switch why := whyOf(dir); {
		case followed && (s.Update == "halted" || s.Update == "done" && (s.Version != version || s.Reason != "")):
			return say(why, false)
		case followed && s.Phase == "running" && s.Update == "done" && s.Ready == s.Desired && s.Ready > 0:
			return say("ready\n", true)
		case s.isOverdue(dir, time.Since(began)):
			return say(s.problemLine()+why, false)
		default:
			first, _, _ := strings.Cut(s.problemLine()+why, "\n")
			env.showLine(s.String() + "  " + first)
		}
		select {
		case end := <-ended:
			if end.err != nil {
				return end.err
			}
			if readStatus(dir+"/status", &s) == nil && s.OOM > 0 {
				env.showLine("")
				fmt.Fprintf(env.Stderr, "dcctl: %sprocesses were killed at the memory limit; see %s/events\n",
					warningPrefix, dir)
			}
			return say(string(end.text)+whyOf(dir), strings.HasPrefix(string(end.text), "succeeded"))
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lookEvery):
		}
	}
}
