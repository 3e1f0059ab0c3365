package ctl

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/driver/tools"
	"missingos/scheduler/jobspec"
)

// composeOptions are the flags of all verbs of compose.
type composeOptions struct {
	source compose.Source

	detach, wait, removeOrphans bool // of up
	trustFiles                  bool
	waitSeconds                 int // 0 if it is not given
	pull                        string
	plainHTTP                   bool
	disks                       *bool // nil if it is not given
	noDeps, forceRecreate       bool
	scale                       map[string]int
	build, noBuild              bool
	building                    buildFlags
	before014                   bool // no flag: the cluster's upgrade is not finalized

	oneOff                      *compose.OneOff // of run
	copy                        tools.Copy      // of cp
	killSeconds                 int             // of stop and restart; negative if it is not given
	includeDeps, ignoreFailures bool            // of pull

	volumes bool // of down
	follow  bool // of logs
	tail    *int // nil for all
	quiet   bool // of config

	terminal terminalFlags // of exec
	process  processFlags
	index    int
}

func composeCommands() []*Command {
	commands := endingWithin(printGrace,
		composeVerb(composeUp, composeUpFlags, &Command{
			Verb: "up", Args: "[SERVICE ...]", Short: "start or update the services of a Compose file",
			Long: "Each service becomes the job PROJECT-SERVICE. The command pulls or builds the images, copies " +
				"the files that services mount, and submits the jobs that have changed, each when its depends_on is " +
				"met. Whatever the cluster cannot do is refused before anything starts. Without -d or --wait it " +
				"then follows the output, and Ctrl-C stops the services. See dc-compose(7).",
			Example: "dcctl compose up -d\ndcctl compose -f shop/compose.yaml -p staging up --wait",
			Exits:   ", 3 a service has failed, or is not ready in time",
		}),
		composeBuildCommand(),
		composeVerb(composeDown, func(fs *flag.FlagSet, o *composeOptions) {
			fs.BoolVar(&o.volumes, "v", false, "also delete the project's named and anonymous volumes, with their data")
			fs.BoolVar(&o.volumes, "volumes", false, "the same as -v")
			fs.BoolVar(&o.removeOrphans, "remove-orphans", false,
				"with -v, delete the anonymous volumes of services that have left the file; their jobs always go")
		}, &Command{
			Verb: "down", Short: "stop and remove a project's jobs and secrets; its volumes stay",
			Long:    "Services stop before those that they depend on. With -p it needs no Compose file.",
			Example: "dcctl compose down\ndcctl compose -p staging down -v",
		}),
		composeVerb(composePs, nil, &Command{
			Verb: "ps", Args: "[SERVICE ...]", Short: "list a project's tasks and their published ports",
			Long: "With plain tools: cat /dc/jobs/PROJECT-SERVICE/ps", Example: "dcctl compose ps",
		}),
		composeVerb(composeLogs, func(fs *flag.FlagSet, o *composeOptions) {
			fs.BoolVar(&o.follow, "f", false, "follow the output until the services end")
			fs.BoolVar(&o.follow, "follow", false, "the same as -f")
			fs.Func("tail", "begin with this `number` of last lines of each task, or with all", o.setTail)
			fs.Func("n", "the same as --tail `number`", o.setTail)
		}, &Command{
			Verb: "logs", Args: "[SERVICE ...]", Short: "print the output of a project's services",
			Long: "With plain tools: tail -f /dc/jobs/PROJECT-SERVICE/log", Example: "dcctl compose logs -f web",
		}),
		composeVerb(composeExec, func(fs *flag.FlagSet, o *composeOptions) {
			composeSessionFlags(fs, o)
			fs.IntVar(&o.index, "index", 1, "use the `nth` running task of the service")
		}, &Command{
			Verb: "exec", Args: "SERVICE COMMAND [ARG ...]", Short: "run a command inside a task of a service",
			Long:    "The command gets standard input as it arrives, and a terminal as with `dcctl job exec`.",
			Example: "dcctl compose exec db psql -U postgres\ndcctl compose exec -T db psql -U postgres < dump.sql",
			Exits:   ", otherwise the exit status of the command",
		}),
		composeVerb(composeConfig, func(fs *flag.FlagSet, o *composeOptions) {
			fs.BoolVar(&o.quiet, "q", false, "only check the file")
		}, &Command{
			Verb: "config", Args: "[SERVICE ...]", Short: "print the specs that a Compose file translates to",
			Long: "It needs no cluster and no registry. To these specs `up` adds the digests of the images, a volume " +
				"for each one that an image declares, a digest of the mounted files and secrets, and the disks that " +
				"the file does not ask for.",
			Example: "dcctl compose config",
		}),
		composeCopyCommand(),
	)
	commands = append(commands, endingWithin(printGrace, composeControlCommands()...)...)
	return endingAfterBuilds(append(commands, composeRunCommand())) // it waits for the user's command
}

func composeSessionFlags(fs *flag.FlagSet, o *composeOptions) {
	o.terminal.add(fs)
	o.process.add(fs)
	fs.BoolVar(&o.terminal.always, "it", false, "the same as -t")
	fs.BoolVar(&o.terminal.never, "no-tty", false, "the same as -T")
	fs.Bool("i", true, "standard input is always passed to the command")
}

// A composeCall is one run of a verb of compose.
type composeCall struct {
	*Env
	*composeOptions
	args []string
}

func composeVerb(
	run func(context.Context, composeCall) error, flags func(*flag.FlagSet, *composeOptions), c *Command,
) *Command {
	c.Noun = "compose"
	c.Flags = func(fs *flag.FlagSet) any {
		o := &composeOptions{}
		if flags != nil {
			flags(fs, o)
		}
		addComposeSource(fs, &o.source)
		return o
	}
	c.Run = func(ctx context.Context, env *Env, opts any, args []string) error {
		return run(ctx, composeCall{env, opts.(*composeOptions), args})
	}
	return c
}

func addComposeSource(fs *flag.FlagSet, src *compose.Source) {
	repeated := func(name string, list *[]string, usage string) { fs.Func(name, usage, appendTo(list)) }
	repeated("file", &src.Files, "read this Compose `file` instead of compose.yaml; may be repeated")
	if fs.Lookup("f") == nil {
		repeated("f", &src.Files, "the same as --`file`")
	}
	repeated("env-file", &src.EnvFiles, "read variables from this `file` instead of .env; may be repeated")
	repeated("profile", &src.Profiles, "also use the services of this `profile`; may be repeated")
	fs.StringVar(&src.Name, "project-name", "", "the project's `name`, instead of that in the file or of its directory")
	if fs.Lookup("p") == nil {
		fs.StringVar(&src.Name, "p", "", "the same as --project-`name`")
	}
	fs.StringVar(&src.Dir, "project-directory", "", "the `directory` at which relative paths start")
}

// composeVerbFirst moves the verb of `compose [-f FILE] VERB` before those flags. There -f and -p have one meaning.
func composeVerbFirst(args []string) []string {
	if args[0] != "compose" {
		return args
	}
	var flags []string
	for i := 1; i < len(args); i++ {
		name, value, joined := strings.Cut(args[i], "=")
		name = cmp.Or(map[string]string{"-f": "--file", "-p": "--project-name"}[name], name)
		switch {
		case !strings.HasPrefix(name, "-"):
			return slices.Concat([]string{args[0], args[i]}, flags, args[i+1:])
		case joined:
			flags = append(flags, name+"="+value)
		case slices.Contains([]string{"json", "h", "help"}, strings.TrimLeft(name, "-")) || i+1 == len(args):
			flags = append(flags, name)
		default:
			i++
			flags = append(flags, name, args[i])
		}
	}
	return args
}

func (c composeCall) warn(lines ...string) {
	for _, line := range lines {
		fmt.Fprint(c.Stderr, "dcctl: ", warningPrefix, line, "\n")
	}
}

// load returns the whole project, and the part that the arguments name or, without --no-deps, that this depends on.
func (c composeCall) load(ctx context.Context) (project, selected *types.Project, err error) {
	project, warnings, err := compose.Load(ctx, c.source)
	if c.warn(warnings...); err != nil {
		return nil, nil, err
	}
	if project, err = project.WithServicesEnabled(c.args...); err != nil {
		return nil, nil, err
	}
	reach := types.IncludeDependencies
	if c.noDeps {
		reach = types.IgnoreDependencies
	}
	selected, err = project.WithSelectedServices(c.args, reach)
	return project, selected, err
}

// translate returns the whole app, and the services that load selects with all others of their tasks.
func (c composeCall) translate(ctx context.Context) (app *compose.App, chosen []*compose.Service, err error) {
	project, selected, err := c.load(ctx)
	var live map[string]*jobspec.Spec
	if err == nil && c.oneOff != nil {
		live, err = c.adaptToOneOff(project)
	}
	if err != nil {
		return nil, nil, err
	}
	for name, replicas := range c.scale {
		s, ok := project.Services[name]
		if _, chosen := selected.Services[name]; !ok || !chosen || s.Deploy != nil && s.Deploy.Mode == "global" {
			return nil, nil, fmt.Errorf("--scale: %s is not among the services to start, or has mode global", name)
		}
		s.SetScale(replicas)
		project.Services[name] = s
	}
	cluster := compose.Cluster{UID: os.Geteuid(), InData: c.inData, Before014: c.before014}
	cluster.OwnJobs = c.ownJobs(project.Name, project.ServiceNames())
	if app, err = compose.Translate(project, cluster); err != nil {
		return nil, nil, err
	}
	c.warn(app.Warnings...)
	if c.oneOff == nil {
		return app, app.Select(selected.ServiceNames(), !c.noDeps, ""), nil
	}
	chosen = app.Select(selected.ServiceNames(), !c.noDeps, c.args[0])
	app.ForOneOff(c.args[0], chosen, live)
	return app, chosen, nil
}

// inData returns the path in a spec of a file below the mount's data, which need not exist.
func (c composeCall) inData(path string) (string, bool) {
	if strings.HasPrefix(path, jobspec.DataPath) {
		return path, true
	}
	quick := *c.Env
	quick.impatient = true
	mount, err := quick.mount()
	for dir, rest := path, ""; err == nil && dir != "/"; dir = filepath.Dir(dir) {
		if inside, ok := belowMount(mount, dir); ok {
			inside = filepath.Join("/dc", inside, rest)
			return inside, strings.HasPrefix(inside, jobspec.DataPath)
		}
		rest = filepath.Join(filepath.Base(dir), rest)
	}
	return "", false
}
