package slurm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
)

const controlUsage = `[OPTION...] COMMAND

  show job [ID] | node [NODES] | partition [NAME] | config
  show hostnames [NODES] | hostlist NAMES | hostlistsorted NAMES
  requeue ID...    run a job again that is running
  release ID...    let a held job start
  ping`

// A controlCall is a command line of scontrol.
type controlCall struct {
	*Env
	oneLine, details bool
}

// A keyword is a verb of scontrol, or what follows show. It may be cut down to least letters.
type keyword struct {
	name  string
	least int
	run   action
}

// An action takes the words after its keyword.
type action func(ctx context.Context, args []string) error

func scontrol(ctx context.Context, e *Env, args []string) error {
	c := &controlCall{Env: e}
	words, err := e.parse([]option{
		{"oneliner", 'o', "", "print each record on one line", setFlag(&c.oneLine)},
		{"details", 'd', "", "show a job's resources on each node", setFlag(&c.details)},
		{"all", 'a', "", "", ignore},
		{"local", 0, "", "", ignore},
		clustersOption(), jsonOption("query"),
	}, args, anywhere)
	if err != nil {
		return err
	}
	return dispatch(ctx, words, []keyword{
		{"show", 2, c.show}, {"requeue", 4, c.requeue}, {"release", 3, c.release}, {"ping", 3, c.ping},
	})
}

func dispatch(ctx context.Context, words []string, keywords []keyword) error {
	var names []string
	for _, k := range keywords {
		if len(words) > 0 && len(words[0]) >= k.least && abbreviates(words[0], k.name) {
			return k.run(ctx, words[1:])
		}
		names = append(names, k.name)
	}
	if len(words) == 0 {
		return fmt.Errorf("too few arguments; give one of %s", strings.Join(names, ", "))
	}
	return fmt.Errorf("invalid keyword: %.60s; these are supported: %s", words[0], strings.Join(names, ", "))
}

func (c *controlCall) show(ctx context.Context, words []string) error {
	if len(words) > 0 { // as in `show jobid=12`
		words = append(strings.SplitN(words[0], "=", 2), words[1:]...)
	}
	if len(words) > 2 {
		return fmt.Errorf("too many arguments: %.60s", words[2])
	}
	return dispatch(ctx, words, []keyword{
		{"jobs", 1, c.showJobs},
		{"jobid", 4, c.showJobs},
		{"nodes", 1, c.showNodes},
		{"partitions", 2, c.showPartitions},
		{"hostnames", 5, c.showHostNames},
		{"hostlist", 5, c.showHostList(foldInOrder)},
		{"hostlistsorted", 9, c.showHostList(ranges.Fold)},
		{"config", 1, c.showConfig},
	})
}

func (c *controlCall) showHostNames(_ context.Context, args []string) error {
	list := c.getenv("SLURM_JOB_NODELIST")
	if len(args) > 0 {
		list = args[0]
	}
	names, err := expandHosts(list)
	if err == nil {
		_, err = fmt.Fprintln(c.Stdout, strings.Join(names, "\n"))
	}
	return err
}

func (c *controlCall) showHostList(fold func([]string) string) action {
	return func(_ context.Context, args []string) error {
		names, err := expandHosts(strings.Join(args, ""))
		if err == nil {
			_, err = fmt.Fprintln(c.Stdout, fold(names))
		}
		return err
	}
}

// expandHosts also takes spaces and newlines between names.
func expandHosts(list string) ([]string, error) {
	if list = strings.Join(strings.Fields(list), ","); list == "" {
		return nil, errors.New("host list is empty")
	}
	return ranges.Expand(list, maxHosts)
}

// foldInOrder makes ranges only of names that follow each other in ascending order.
func foldInOrder(names []string) string {
	ascend := func(pair []string) bool {
		folded := ranges.Fold(pair)
		again, _ := ranges.Expand(folded, len(pair))
		return strings.Contains(folded, "[") && slices.Equal(again, pair)
	}
	var parts []string
	for len(names) > 0 {
		n := 1
		for n < len(names) && ascend(names[n-1:n+1]) {
			n++
		}
		parts, names = append(parts, ranges.Fold(names[:n])), names[n:]
	}
	return strings.Join(parts, ",")
}

// showConfig prints the settings of Slurm by which programs choose how to call it.
func (c *controlCall) showConfig(ctx context.Context, args []string) error {
	if len(args) > 0 {
		return fmt.Errorf("too many arguments: %.60s", args[0])
	}
	fmt.Fprintln(c.Stdout, "Configuration data as of", time.Now().Format(dateLayout))
	for _, setting := range [][2]string{
		{"AccountingStorageType", "accounting_storage/slurmdbd"}, // sacct works
		{"ClusterName", clusterName},
		{"MaxArraySize", fmt.Sprint(dc.MaxJobTasks)},
		{"MaxJobCount", fmt.Sprint(dc.MaxUserJobs)},
		{"MinJobAge", fmt.Sprint(minJobAge.Seconds(), " sec")},
		{"SelectType", "select/cons_tres"}, // jobs share nodes
		{"SLURM_VERSION", version},
	} {
		fmt.Fprintf(c.Stdout, "%-23s = %s\n", setting[0], setting[1])
	}
	fmt.Fprintln(c.Stdout)
	return c.ping(ctx, nil)
}

// ping asks the leader of the jobs group for a job that cannot exist.
func (c *controlCall) ping(ctx context.Context, _ []string) error {
	_, err := c.jobs(ctx, query{ids: []jobID{{}}})
	word := "UP"
	if err != nil {
		word = "DOWN"
	}
	fmt.Fprintf(c.Stdout, "Slurmctld(primary) at %s is %s\n", clusterName, word)
	return err
}

const (
	errUnknownID = slurmError("Invalid job id specified")
	errFinished  = slurmError("Job has already finished")
	errPending   = slurmError("Job is pending execution")
)

// eachJob calls do with what each id names, and reports its errors as Slurm does.
func (c *controlCall) eachJob(ctx context.Context, args []string, do func(*job) error) error {
	if len(args) == 0 {
		return errors.New("too few arguments; give the ids of jobs")
	}
	list := strings.Join(args, ",")
	if key, rest, ok := strings.Cut(list, "="); ok && abbreviates(key, "JobId") {
		list = rest
	}
	ids, err := parseJobIDs(list)
	if err != nil {
		return err
	}
	var status exitStatus
	for _, id := range ids {
		jobs, err := c.jobs(ctx, query{ids: []jobID{id}})
		switch {
		case err != nil:
			return err
		case len(jobs) == 0 || id.step != "":
			err = errUnknownID
		case !slices.ContainsFunc(jobs[0].elements, func(el element) bool { return !el.state.ended() }):
			err = errFinished
		default:
			err = do(&jobs[0])
		}
		if err != nil {
			fmt.Fprintf(c.Stderr, "%v for job %s\n", err, id.text)
			status = 1
		}
	}
	return status
}

// requeue restarts tasks and never their job, which would get a new id if it had ended meanwhile. The other tasks of a
// job of several nodes restart with task 0.
func (c *controlCall) requeue(ctx context.Context, args []string) error {
	return c.eachJob(ctx, args, func(j *job) error {
		if j.NoRequeue {
			return slurmError("Requested operation is presently disabled")
		}
		if j.stopping() {
			return errFinished
		}
		var err error = errPending
		for i := range j.elements {
			if el := &j.elements[i]; el.state.onNodes() && ctx.Err() == nil {
				if err = c.control(el.dir(), "restart"); err != nil {
					break
				}
			}
		}
		return err
	})
}

// release leaves a suspended job alone, as in Slurm.
func (c *controlCall) release(ctx context.Context, args []string) error {
	return c.eachJob(ctx, args, func(j *job) error {
		switch {
		case !j.Paused || !slices.ContainsFunc(j.elements, func(el element) bool { return el.state == pending }):
			return nil
		case j.partial:
			return slurmError("Only a whole array can be released")
		}
		return c.control(j.Dir, "thaw")
	})
}
