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
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// batchOptions are a request and the options that only sbatch has.
type batchOptions struct {
	request
	wrap                            string
	parsable, quiet, wait, testOnly bool
}

func (b *batchOptions) options() []option {
	return slices.Concat(b.request.options(), []option{
		{"array", 'a', "INDEXES[%N]", "a job for each index, at most N at once", setKey(&b.array, "array")},
		{"wrap", 0, "COMMAND", "run this line in place of a script", setText(&b.wrap)},
		{"no-requeue", 0, "", "fail, and do not run again, if a node is lost or drained", setFlag(&b.noRequeue)},
		{"requeue", 0, "", "", func(string) error { b.noRequeue = false; return nil }},
		{"parsable", 0, "", "print only the job's id", setFlag(&b.parsable)},
		{"quiet", 'Q', "", "print nothing but errors", setFlag(&b.quiet)},
		{"wait", 'W', "", "wait for the job, and exit with its exit code", setFlag(&b.wait)},
		{"test-only", 0, "", "say where the job would run, and do not submit it", setFlag(&b.testOnly)},
		{"kill-on-invalid-dep", 0, "yes", "", func(v string) error {
			if v != "yes" {
				b.ignored = append(b.ignored, "--kill-on-invalid-dep="+v)
			}
			return nil
		}},
		{"wait-all-nodes", 0, "0|1", "", ignore},
		{"overcommit", 'O', "", "", ignore}, // each task still gets its cores
		{"get-user-env", 0, "[MODE]", "", func(string) error {
			b.ignored = append(b.ignored, "--get-user-env")
			return nil
		}},
		{"ignore-pbs", 0, "", "", ignore},
		{"verbose", 'v', "", "", ignore},
	})
}

// inputVariables are the environment variables that stand for options of sbatch, without their prefix SBATCH_.
var inputVariables = [][2]string{
	{"ACCOUNT", "account"},
	{"ARRAY_INX", "array"},
	{"CONSTRAINT", "constraint"},
	{"CPUS_PER_GPU", "cpus-per-gpu"},
	{"ERROR", "error"},
	{"EXCLUSIVE", "exclusive"},
	{"EXPORT", "export"},
	{"GPUS", "gpus"},
	{"GPUS_PER_NODE", "gpus-per-node"},
	{"GPUS_PER_TASK", "gpus-per-task"},
	{"GPU_BIND", "gpu-bind"},
	{"GRES", "gres"},
	{"INPUT", "input"},
	{"JOB_NAME", "job-name"},
	{"MEM_PER_CPU", "mem-per-cpu"},
	{"MEM_PER_GPU", "mem-per-gpu"},
	{"MEM_PER_NODE", "mem"},
	{"NO_REQUEUE", "no-requeue"},
	{"OPEN_MODE", "open-mode"},
	{"OUTPUT", "output"},
	{"PARTITION", "partition"},
	{"REQUEUE", "requeue"},
	{"RESERVATION", "reservation"},
	{"SIGNAL", "signal"},
	{"TIMELIMIT", "time"},
	{"WAIT", "wait"},
}

func sbatch(ctx context.Context, e *Env, args []string) error {
	b, err := e.readBatch(args)
	if err != nil {
		return err
	}
	if b.testOnly {
		plan, err := e.send(ctx, "plan", &b.request)
		_, _ = e.Stderr.Write(plan) // as Slurm does
		return err
	}
	j, err := e.submit(ctx, &b.request)
	switch {
	case err != nil:
		return fmt.Errorf("Batch job submission failed: %w", err)
	case b.parsable:
		_, err = fmt.Fprintln(e.Stdout, j.id)
	case !b.quiet:
		_, err = fmt.Fprintln(e.Stdout, "Submitted batch job", j.id)
	}
	if err == nil && b.wait {
		return e.await(ctx, j)
	}
	return err
}

// readBatch reads the options of the script, of the environment and of the command line, which take precedence in
// the reverse order.
func (e *Env) readBatch(args []string) (*batchOptions, error) {
	line := &batchOptions{}
	operands, err := e.parse(line.options(), args, afterOptions)
	if err != nil {
		return nil, err
	}
	b := &batchOptions{}
	script, err := e.readScript(b, line.wrap, operands)
	if err != nil {
		return nil, err
	}
	if script.DcLine > 0 {
		b.volumes = snapshotsOf(script)
	}
	options, hasSnapshots := b.options(), len(b.volumes) > 0
	extra, err := parseOptions(options, slices.Concat(script.Directives...), anywhere)
	switch {
	case err != nil:
		return nil, fmt.Errorf("#SBATCH: %w", err)
	case len(extra) > 0:
		return nil, fmt.Errorf("invalid directive found in batch script: %.60s", extra[0])
	case b.wrap != "":
		return nil, errors.New("#SBATCH: --wrap belongs on the command line")
	case hasSnapshots:
		e.warnf("of the #dc lines, only the snapshots in volumes count; the rest counts only in /dc/jobs/new")
	case script.DcLine > 0:
		e.warnf("line %d is ignored: #dc lines count only in /dc/jobs/new", script.DcLine)
	}
	if err := e.readInputVariables(options, "SBATCH_"); err != nil {
		return nil, err
	}
	if _, err := e.parse(options, args, afterOptions); err != nil {
		return nil, err
	}
	if err := e.completeContainer(&b.request); err != nil {
		return nil, err
	}
	e.pinSubmission(&b.request)
	b.script = b.container.wrapScript(b.script)
	b.name = cmp.Or(b.name, "sbatch")
	if b.stdout == "" {
		if b.stdout = "slurm-%j.out"; b.array != "" {
			b.stdout = "slurm-%A_%a.out"
		}
	}
	b.stderr = cmp.Or(b.stderr, b.stdout)
	return b, nil
}

// snapshotsOf returns the snapshots of disks in the #dc lines of a script, which Slurm itself takes for comments. Other
// volumes stay ignored, since they would change what the scripts of earlier releases do.
func snapshotsOf(script *jobspec.BatchScript) (volumes []string) {
	spec, err := jobspec.ParseKept([]byte(script.Text), false)
	if err != nil { // the lines are then ignored, with a warning
		return nil
	}
	for _, v := range spec.Volumes {
		if v.IsSnapshot() {
			volumes = append(volumes, fmt.Sprintf("%s=%s:disk=%dM:read-only", v.Target, v.Source, v.DiskMiB))
		}
	}
	return volumes
}

// readInputVariables sets those of the options that a variable with the prefix stands for.
func (e *Env) readInputVariables(options []option, prefix string) error {
	for _, v := range inputVariables {
		at := slices.IndexFunc(options, func(o option) bool { return o.long == v[1] })
		if value := e.getenv(prefix + v[0]); value != "" && at >= 0 {
			if err := options[at].set(value); err != nil {
				return fmt.Errorf("%s%s: %w", prefix, v[0], err)
			}
		}
	}
	return nil
}

// readScript sets what the job runs, and its default name.
func (e *Env) readScript(b *batchOptions, wrap string, operands []string) (*jobspec.BatchScript, error) {
	source := e.Stdin
	switch {
	case wrap != "" && len(operands) > 0:
		return nil, errors.New("script arguments are not permitted with the --wrap option")
	case wrap != "":
		b.name, b.script = "wrap", "#!/bin/sh\n"+wrap+"\n"
		return &jobspec.BatchScript{}, nil
	case len(operands) > 0:
		f, err := os.Open(operands[0])
		if err != nil {
			return nil, fmt.Errorf("unable to open file %s: %w", operands[0], errors.Unwrap(err))
		}
		defer f.Close()
		source, b.name, b.args = f, filepath.Base(operands[0]), operands[1:]
		b.command, _ = filepath.Abs(operands[0]) // it is only shown
	}
	text, err := io.ReadAll(io.LimitReader(source, dc.MaxSpecBytes+1))
	if err != nil {
		return nil, err
	}
	if len(text) > dc.MaxSpecBytes {
		return nil, fmt.Errorf("the script is larger than %d KiB (MaxSpecBytes); keep it in /dc/data and call it from "+
			"a short one", dc.MaxSpecBytes/dc.KiB)
	}
	script, err := jobspec.ReadBatchScript(text)
	switch {
	case err != nil:
		return nil, fmt.Errorf("the batch script: %w", errors.Unwrap(err))
	case strings.TrimSpace(script.Text) == "":
		return nil, errors.New("the batch script is empty")
	case !strings.HasPrefix(script.Text, "#!"):
		return nil, errors.New("this does not look like a batch script: its first line must begin with #!, " +
			"as in #!/bin/sh")
	}
	b.script = script.Text
	return script, nil
}

// await waits for the end of a job, and returns the highest exit code of its tasks. That is 1 for a job that has not
// ended by itself.
func (e *Env) await(ctx context.Context, j submitted) error {
	path, err := e.path(j.name, "wait")
	if err != nil {
		return err
	}
	if _, err := os.ReadFile(path); err != nil {
		return e.explain(err)
	}
	jobs, err := e.jobs(ctx, query{ids: []jobID{{number: j.id}}})
	if err != nil || len(jobs) == 0 {
		return cmp.Or(err, fmt.Errorf("job %d was removed before its exit code was read", j.id))
	}
	var status exitStatus
	for _, el := range jobs[0].elements {
		switch el.state {
		case completed:
		case failed:
			status = max(status, exitStatus(el.exit), 1)
		default:
			status = max(status, 1)
		}
	}
	return status
}
