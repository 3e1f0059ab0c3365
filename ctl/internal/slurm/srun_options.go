package slurm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
)

// stepOptions are a request and the options that only srun has. In a job, the request describes the step.
type stepOptions struct {
	request
	jobID string

	label, unbuffered, quiet       bool
	killOnBadExit, noPMI, terminal bool
	overlap, overcommit            bool
	wantsPMIx, externalLauncher    bool
	preserveEnv                    bool
	inheritedGPUs                  bool // their number comes from the job's options
	waitSeconds, firstNode         int
}

func (o *stepOptions) options(e *Env) []option {
	return slices.Concat(o.request.options(), []option{
		{"label", 'l', "", "begin each line with the number of its task", setFlag(&o.label)},
		{"unbuffered", 'u', "", "pass output on without waiting for the end of a line", setFlag(&o.unbuffered)},
		{"kill-on-bad-exit", 'K', "[0|1]", "kill all tasks when one fails", func(v string) error {
			o.killOnBadExit = v != "0"
			return nil
		}},
		{"wait", 'W', "SECONDS", "kill all tasks so long after the first has ended", setNumber(&o.waitSeconds)},
		{"relative", 'r', "N", "leave out the job's first N nodes", setNumber(&o.firstNode)},
		{"preserve-env", 'E', "", "keep the job's SLURM_NNODES and SLURM_NTASKS", setFlag(&o.preserveEnv)},
		{"mpi", 0, "TYPE", "pmi2 (the default), none or list", func(v string) error { return o.setMPI(e, v) }},
		{"overlap", 0, "", "share cores with other steps", setFlag(&o.overlap)},
		{"overcommit", 'O', "", "allow a step more tasks than cores", setFlag(&o.overcommit)},
		{"pty", 0, "", "give the one task of a new job a terminal", setFlag(&o.terminal)},
		{"quiet", 'Q', "", "print nothing but errors", setFlag(&o.quiet)},
		{"jobid", 0, "ID", "", setText(&o.jobID)},
		{"cpu-bind", 0, "TYPE", "", ignore},
		{"cpu_bind", 0, "TYPE", "", ignore},
		{"exact", 0, "", "", ignore},
		{"accel-bind", 0, "TYPE", "", ignore},
		{"whole", 0, "", "", ignore},
		{"external-launcher", 0, "", "", setFlag(&o.externalLauncher)},
		{"disable-status", 'X', "", "", ignore},
		{"quit-on-interrupt", 0, "", "", ignore},
		{"verbose", 'v', "", "", ignore},
	})
}

// stepVariables are the environment variables that stand for options of srun.
var stepVariables = map[string]string{
	"SRUN_CPUS_PER_TASK": "cpus-per-task", "SRUN_EXPORT_ENV": "export", "SLURM_NETWORK": "network",
	"SLURM_KILL_BAD_EXIT": "kill-on-bad-exit", "SLURM_MPI_TYPE": "mpi", "SLURM_WAIT": "wait",
}

// readStep returns the options, of which those of the command line take precedence, and the command.
func (e *Env) readStep(args []string) (o *stepOptions, command []string, err error) {
	o = &stepOptions{request: request{appends: strings.HasPrefix(e.getenv("SLURM_OPEN_MODE"), "a")}}
	for variable, name := range stepVariables {
		if value := e.getenv(variable); value != "" {
			args = append([]string{"--" + name + "=" + value}, args...)
		}
	}
	command, err = e.parse(o.options(e), args, afterOptions)
	if err == nil && !o.terminal { // a terminal is one task, however many its job has
		err = o.deriveTasks()
	}
	return o, command, err
}

// duration returns the time limit, or 0.
func (o *stepOptions) duration() time.Duration {
	var text specText
	text.list("command", "true")
	text.text("time", o.timeLimit)
	if spec, err := jobspec.Parse(text); err == nil { // the option has checked it
		return spec.Time
	}
	return 0
}

// stepEnvironment returns the variables that the ranks of a step in srun's own job get.
func (e *Env) stepEnvironment(export string) (env []string) {
	for _, entry := range e.Environ {
		if strings.HasPrefix(entry, "SLURM") || strings.HasPrefix(entry, jobspec.NodesVariable+"=") {
			env = append(env, entry)
		}
	}
	for name, value := range e.exported(export) {
		env = append(env, name+"="+value)
	}
	return env
}

func (o *stepOptions) inform(e *Env, format string, args ...any) {
	if !o.quiet {
		fmt.Fprintf(e.Stderr, e.command+": "+format+"\n", args...)
	}
}
