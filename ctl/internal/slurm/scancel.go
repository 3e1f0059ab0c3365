package slurm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"syscall"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// cancelOptions are the options of scancel.
type cancelOptions struct {
	query
	partitions, accounts       []string
	states                     []state
	signal                     int
	batch, full, quiet, chatty bool
}

func (c *cancelOptions) options(e *Env) []option {
	return []option{
		{"user", 'u', "USER", "only this user's jobs", e.setUsers(&c.uids)},
		{"me", 0, "", "only your jobs", setFlag(&c.mine)},
		{"name", 'n', "NAME", "only jobs with this name", func(v string) error { c.names = []string{v}; return nil }},
		{"jobname", 0, "NAME", "", func(v string) error { c.names = []string{v}; return nil }},
		{"state", 't', "STATE", "only jobs that are PENDING, RUNNING or SUSPENDED", setStates(&c.states)},
		{"partition", 'p', "NAME", "only jobs in this partition", setList(&c.partitions)},
		{"account", 'A', "NAME", "only jobs of this account", setList(&c.accounts)},
		{"signal", 's', "SIGNAL", "send this to the processes of srun, and do not cancel", func(v string) error {
			var ok bool
			if c.signal, ok = jobspec.ParseSignal(v); !ok {
				return fmt.Errorf("unknown job signal: %.60s", v)
			}
			return nil
		}},
		{"batch", 'b', "", "send it to the script instead", setFlag(&c.batch)},
		{"full", 'f', "", "send it to both", setFlag(&c.full)},
		{"quiet", 'Q', "", "", setFlag(&c.quiet)},
		{"verbose", 'v', "", "report jobs that have ended or do not exist", setFlag(&c.chatty)},
		{"clusters", 'M', "NAMES", "", ignore},
		{"ctld", 0, "", "", ignore},
	}
}

func scancel(ctx context.Context, e *Env, args []string) error {
	c := &cancelOptions{}
	operands, err := e.parse(c.options(e), args, anywhere)
	for i := 0; i < len(operands) && err == nil; i++ {
		err = setJobIDs(&c.ids)(operands[i])
	}
	switch step := slices.IndexFunc(c.ids, func(id jobID) bool { return id.step != "" }); {
	case err != nil:
		return err
	case step >= 0:
		return fmt.Errorf("%s: single steps cannot be cancelled; end their srun", c.ids[step].text)
	case len(c.ids)+len(c.uids)+len(c.names)+len(c.states)+len(c.partitions)+len(c.accounts) == 0 && !c.mine:
		return errors.New("No job identification provided")
	}
	// Without ids and users, only root means other users' jobs too.
	c.mine = c.mine || len(c.ids)+len(c.uids) == 0 && syscall.Getuid() != 0
	jobs, err := e.jobs(ctx, c.query)
	if err != nil {
		return err
	}
	var status exitStatus
	live := map[string]bool{}
	for i := 0; i < len(jobs) && ctx.Err() == nil; i++ {
		j := &jobs[i]
		for _, id := range j.namedBy {
			live[id.text] = !j.ended()
		}
		if err := e.cancel(ctx, c, j); err != nil {
			e.report(killError(strconv.FormatUint(j.ID, 10), err))
			status = 1
		}
	}
	for _, id := range c.ids {
		if !live[id.text] && c.chatty && !c.quiet {
			e.report(killError(id.text, errors.New("Invalid job id specified")))
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return status
}

func killError(id string, err error) error {
	if err, ok := errors.AsType[*fs.PathError](err); ok && err.Op == "open" && errors.Is(err, fs.ErrPermission) {
		return killError(id, errors.New("Access/permission denied"))
	}
	return fmt.Errorf("Kill job error on job id %s: %w", id, err)
}

// cancel cancels or signals the elements of a job that the options select.
func (e *Env) cancel(ctx context.Context, c *cancelOptions, j *job) error {
	if !among(c.partitions, j.partition()) || !among(c.accounts, j.account()) {
		return nil
	}
	live := slices.DeleteFunc(slices.Clone(j.elements), func(el element) bool { return el.state.ended() })
	chosen := slices.DeleteFunc(slices.Clone(live), func(el element) bool { return !among(c.states, el.state) })
	verb, whole := "stop", !j.partial && len(chosen) == len(live)
	switch {
	case len(chosen) == 0:
		return nil
	case c.signal == int(syscall.SIGKILL):
		verb = "kill"
	case c.signal != 0:
		return e.signal(ctx, c, chosen, whole)
	}
	if whole {
		return e.control(j.Dir, verb)
	}
	// The last first, so that pending ones do not start in the place of those that are cancelled.
	slices.Reverse(chosen)
	return e.eachElement(ctx, chosen, 0, func(el *element) error { return e.control(el.dir(), verb) })
}

// eachElement calls do for elements until it fails. It passes over those that end within wait after their failure.
func (e *Env) eachElement(ctx context.Context, elements []element, wait time.Duration, do func(*element) error) error {
	for i := 0; i < len(elements) && ctx.Err() == nil; i++ {
		if err := e.unlessEnded(ctx, do(&elements[i]), wait, elements[i:i+1]); err != nil {
			return err
		}
	}
	return nil
}

// unlessEnded returns err, or nil if the elements, which are of one job, all end within wait.
func (e *Env) unlessEnded(ctx context.Context, err error, wait time.Duration, elements []element) error {
	if err == nil {
		return nil
	}
	pause := retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}
	for began := time.Now(); ; {
		now, _ := e.jobs(ctx, query{ids: []jobID{{number: elements[0].job.ID}}})
		if len(now) == 0 {
			return err
		}
		all := now[0].elements
		runsOn := func(el element) bool {
			return int(el.task) >= len(all) || !all[el.task].state.ended()
		}
		if !slices.ContainsFunc(elements, runsOn) {
			return nil
		}
		if isRefusal(err) || time.Since(began) >= wait || !pause.Wait(ctx) {
			return err
		}
	}
}

// signal sends the signal of the options to elements of one job. whole says that those are all of its live ones.
func (e *Env) signal(ctx context.Context, c *cancelOptions, chosen []element, whole bool) error {
	j, line := chosen[0].job, "signal "+strconv.Itoa(c.signal)
	chosen = slices.DeleteFunc(chosen, func(el element) bool { return el.state == pending })
	toScripts, atOnce := c.batch || c.full, whole && j.Array != nil
	switch {
	case len(chosen) == 0:
		return errors.New("Job is pending execution")
	case toScripts && !atOnce && len(chosen) > dc.MaxJobSignals:
		return fmt.Errorf("signal the scripts of the whole array, or of at most %d jobs (MaxJobSignals)", dc.MaxJobSignals)
	}
	// A signal that ends the task also breaks the session that delivers it. The scheduler hears of the end only later.
	err := e.eachElement(ctx, chosen, dc.OpTimeout, func(el *element) (err error) {
		if !c.batch || c.full {
			err = e.signalSteps(ctx, j.Dir, el.task, c.signal)
		}
		if err == nil && toScripts && !atOnce {
			err = e.control(el.dir(), line)
		}
		return err
	})
	if err == nil && toScripts && atOnce {
		err = e.unlessEnded(ctx, e.control(j.Dir, line), 0, chosen)
	}
	return err
}
