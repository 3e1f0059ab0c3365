package ctl

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// exitJobFailed is the status of commands that have waited for a job which did not succeed.
const exitJobFailed = 3

func jobCommands() []*Command {
	return append(endingWithin(printGrace, singleJobCommands()...), endingWithin(cleanupGrace, each(), xargs())...)
}

func singleJobCommands() []*Command {
	return []*Command{
		{
			Noun: "job", Verb: "run", Args: "FILE", Short: "submit a job and print its name",
			Long: "FILE is a script or a spec in YAML or JSON; - reads standard input. A script takes its settings " +
				"from #dc lines and Slurm's #SBATCH lines before its first command. If both set the same thing, the " +
				"#dc line wins.\nA line that has no effect, such as a misplaced directive or an #SBATCH option that " +
				"has no meaning here, gives a warning on standard error, and the job is still submitted. The " +
				"warnings stay in /dc/jobs/JOB/warnings.\nWith plain tools: cp FILE /dc/jobs/new",
			Example: "dcctl job run count.sh\ndcctl job run --wait count.sh && dcctl job logs count",
			Exits: ", 3 the job or its update failed, " +
				"or a service is not ready within update.deadline (with --wait)",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("wait", false,
					"show progress until the job ends, or until all tasks of a service are up to date and ready")
			},
			Run: runJob,
		},
		{
			Noun: "job", Verb: "plan", Args: "FILE", Short: "show where a job's tasks would run, without submitting it",
			Long: "Checks FILE as `dcctl job run` does and gives the same warnings. For tasks that would have to " +
				"wait, it shows the reason.\nWith plain tools: exec 3<>/dc/jobs/plan; cat FILE >&3; cat <&3",
			Example: "dcctl job plan count.sh",
			Run:     runJobPlan,
		},
		{
			Noun: "job", Verb: "ls", Short: "list the jobs", Long: "With plain tools: cat /dc/jobs/.dc/ps", Example: "dcctl job ls",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				if len(args) > 0 {
					return usagef("job ls takes no arguments")
				}
				jobs, err := env.readJobs(ctx)
				if err != nil {
					return err
				}
				return jobs.print(env.Stdout, env.JSON)
			},
		},
		{
			Noun: "job", Verb: "ps", Args: "JOB", Short: "list a job's tasks, and show why any of them are waiting",
			Long: "With plain tools: cat /dc/jobs/JOB/ps /dc/jobs/JOB/why, " +
				"and grep ^program /dc/jobs/JOB/tasks/*/status",
			Example: "dcctl job ps count\ndcctl job ps --programs web",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("programs", false, "list the programs of each task's before and sidecars instead")
			},
			Run: runJobPs,
		},
		jobTop(), jobLogs(), jobExec(),
		jobVerb("stop", "", "stop a job's tasks with SIGTERM, and with SIGKILL after the grace period"),
		jobVerb("kill", "", "kill a job's tasks at once"),
		jobStartCommand(),
		jobVerb("restart", "", "restart a job's tasks; a service gets a rolling restart"),
		jobVerb("scale", "5", "change the number of a job's tasks"),
		jobVerb("signal", "HUP", "send a signal to all tasks of a job"),
		jobVerb("promote", "", "continue an update that is waiting after its canary tasks"),
		jobVerb("rollback", "3", "return a job to an earlier version (default: the previous one)"),
		jobVerb("pause", "", "suspend all tasks of a job"),
		jobVerb("thaw", "", "resume the tasks of a paused job"),
		jobChownCommand(), jobConvertCommand(),
	}
}

func jobVerb(verb, example, short string) *Command {
	args := map[string]string{"scale": " N", "signal": " SIGNAL", "rollback": " [VERSION]"}[verb]
	return &Command{
		Noun: "job", Verb: verb, Args: "JOB" + args, Short: short,
		Long: "With plain tools: echo " + verb + args + " > /dc/jobs/JOB/ctl", Example: strings.TrimSpace("dcctl job " + verb + " web " + example),
		Run: func(_ context.Context, env *Env, _ any, given []string) error {
			if len(given) == 0 || len(given) > 1+len(strings.Fields(args)) {
				return usagef("job %s needs one job", verb)
			}
			dir, err := env.ownJobDir(given[0])
			if err != nil {
				return err
			}
			return tellJob(dir, verb+" "+strings.Join(given[1:], " "))
		},
	}
}

func tellJob(dir, line string) error { return os.WriteFile(dir+"/ctl", []byte(line+"\n"), 0) }

func (e *Env) jobDir(name string) (string, error) {
	dir, err := e.inTree(filepath.Join("jobs", name))
	if err != nil {
		return "", err
	}
	if _, err = os.Stat(dir); os.IsNotExist(err) {
		err = fmt.Errorf("there is no job %s; see dcctl job ls", name)
	}
	return dir, err
}

func runJob(ctx context.Context, env *Env, wait any, args []string) error {
	if len(args) != 1 {
		return usagef("job run needs one file")
	}
	dir, err := env.submit(ctx, args[0])
	if err != nil {
		return err
	}
	env.printJobName(dir)
	if !*wait.(*bool) {
		return nil
	}
	return showProgress(ctx, env, dir)
}

func (e *Env) printJobName(dir string) {
	if e.JSON {
		fmt.Fprintf(e.Stdout, "{\"job\":%q}\n", filepath.Base(dir))
	} else {
		fmt.Fprintln(e.Stdout, filepath.Base(dir))
	}
}

func runJobPs(_ context.Context, env *Env, programs any, args []string) error {
	if len(args) != 1 {
		return usagef("job ps needs one job")
	}
	dir, err := env.ownJobDir(args[0])
	if err == nil && *programs.(*bool) {
		err = env.printPrograms(dir)
	} else if err == nil {
		err = env.printTable(dir + "/ps")
	}
	if err == nil {
		var s jobStatus
		_ = readStatus(dir+"/status", &s) // it is said beside something else
		fmt.Fprint(env.Stderr, s.problemLine(), whyOf(dir))
	}
	return err
}

func whyOf(dir string) string {
	text, _ := os.ReadFile(dir + "/why") // it is said beside something else
	return string(text)
}
