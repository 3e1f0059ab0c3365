package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"missingos/srv/dc/units"
)

// Exit statuses of dcctl. A command may document more from 3 on.
const (
	ExitDone   = 0
	ExitFailed = 1
	ExitUsage  = 2
)

// Env is what a command may touch of its process.
type Env struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Getenv         func(string) string

	// Dir and Mount are the global flags --dir and --mount; empty when not given.
	Dir, Mount string
	JSON       bool

	interrupted <-chan struct{} // ends the wait for a daemon that is starting
	impatient   bool            // do not wait for one
	users       *userNames      // nil until they are needed
}

// A Command is one verb of one noun. Single-word commands have no Verb.
type Command struct {
	Noun, Verb string
	Args       string // what follows the flags, for the usage line
	Short      string // one line
	Long       string // what it does, and how to do it with plain files
	Example    string // lines to type
	Exits      string // exit statuses beyond 0, 1 and 2
	Flags      func(fs *flag.FlagSet) any
	// Run does it. opts is what Flags returned. The error is printed as `dcctl: ...` and gives exit status 1,
	// a usageError 2, an exitError its own.
	Run func(ctx context.Context, env *Env, opts any, args []string) error

	keepDashes bool // flags may follow arguments, and Run gets the -- that stands before another command
	// onlyText refuses --json after the verb. Before the noun it is ignored, since an alias may put it there.
	onlyText bool
}

// Name is how the command is typed.
func (c *Command) Name() string { return strings.TrimSpace(c.Noun + " " + c.Verb) }

type usageError struct{ msg string }

func (e usageError) Error() string { return e.msg }

func noJSON(command string) error { return usagef("%s has no JSON; leave out --json", command) }

func usagef(format string, args ...any) error { return usageError{fmt.Sprintf(format, args...)} }

// An exitError ends dcctl with a status of a command's own (for `call`, `lock run`, `job run`), without a message.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// Commands lists every command, in the order of the manual.
func Commands() []*Command {
	return slices.Concat(
		endingWithin(printGrace, clusterCommands()...),
		nodeCommands(), addressCommands(), diskCommands(), restartCommands(), upgradeCommands(), groupCommands(),
		certCommands(), backupCommands(), endingWithin(printGrace, doctorCommands()...),
		[]*Command{loginCommand(), logoutCommand(), webLoginCommand()},
		dataCommands(), endingSoon(slices.Concat(kvCommands(), topicCommands(), lockCommands())), jobCommands(),
		endingWithin(cleanupGrace, imageCommands()...),
		endingSoon(volumeCommands()), volumeDiskCommands(), endingWithin(cleanupGrace, mapCommand()), s3Commands(),
		composeCommands(),
		ingressCommands(), sshCommands(), slurmCommands(), kafkaCommands(), etcdCommands(),
		endingWithin(printGrace, slices.Concat(procCommands(), logCommands(), metricsCommands())...),
		traceCommands(), endingWithin(printGrace, debugCommands()...), localCommands(),
		[]*Command{demoCommand(), completionCommand(), versionCommand()}, helpCommands(),
	)
}

// Main runs dcctl with its arguments (without the program's name) and returns the exit status.
func Main(ctx context.Context, env *Env, args []string) int {
	env.interrupted, env.impatient = ctx.Done(), false
	args, err := globalFlags(env, args)
	if err != nil {
		fmt.Fprintln(env.Stderr, "dcctl:", err)
		return ExitUsage
	}
	if len(args) == 0 {
		writeFirstScreen(env.Stderr)
		return ExitUsage
	}
	// The whole list would scroll the common commands off a terminal. A pipe to grep or less gets all of it.
	if len(args) == 1 && args[0] == "--help" && writesToTerminal(env.Stdout) {
		writeFirstScreen(env.Stdout)
		return ExitDone
	}
	if slices.Contains([]string{"help", "-h", "--help", "-help"}, args[0]) {
		return report(env, nil, help(env, args[1:]))
	}
	args = composeVerbFirst(args)
	cmd, rest := find(args)
	if cmd == nil {
		return unknown(env, args)
	}
	fs := flag.NewFlagSet(cmd.Name(), flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	addGlobals(fs, env)
	var opts any
	if cmd.Flags != nil {
		opts = cmd.Flags(fs)
	}
	units.ExtendFlags(fs)
	var command []string
	if i := slices.Index(rest, "--"); i >= 0 && cmd.keepDashes {
		rest, command = rest[:i], rest[i:]
	}
	wasJSON := env.JSON
	rest, err = parse(fs, rest, cmd.passThrough() && !cmd.keepDashes)
	if err == nil && cmd.onlyText && env.JSON && !wasJSON {
		err = noJSON(cmd.Name())
	}
	rest = append(rest, command...)
	if errors.Is(err, flag.ErrHelp) {
		writeCommand(env.Stdout, cmd)
		return ExitDone
	}
	if err != nil {
		return report(env, cmd, usagef("%v", err))
	}
	return report(env, cmd, cmd.Run(ctx, env, opts, rest))
}

// passThrough tells whether words after the first argument belong to another command (`lock run L cmd -x`).
func (c *Command) passThrough() bool { return strings.Contains(c.Args, "COMMAND") }

// parse reads flags anywhere among the arguments, as people type them; `--` ends them.
func parse(fs *flag.FlagSet, args []string, passThrough bool) (rest []string, err error) {
	for {
		if err := fs.Parse(args); err != nil {
			return nil, err
		}
		left := fs.Args()
		if len(left) == 0 {
			return rest, nil
		}
		if n := len(args) - len(left); n > 0 && args[n-1] == "--" {
			return append(rest, left...), nil
		}
		rest = append(rest, left[0])
		if passThrough {
			return append(rest, left[1:]...), nil
		}
		args = left[1:]
	}
}

func addGlobals(fs *flag.FlagSet, env *Env) {
	fs.StringVar(&env.Dir, "dir", env.Dir, "`directory` of a node's data, or of a local cluster")
	fs.StringVar(&env.Mount, "mount", env.Mount, "`directory` where /dc is mounted")
	fs.BoolVar(&env.JSON, "json", env.JSON, "print JSON")
}

// globalFlags takes the flags that stand before the noun.
func globalFlags(env *Env, args []string) ([]string, error) {
	env.Dir, env.Mount = env.Getenv("DC_DIR"), env.Getenv("DC_MOUNT")
	fs := flag.NewFlagSet("dcctl", flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	addGlobals(fs, env)
	if err := fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return append([]string{"--help"}, fs.Args()...), nil
		}
		return nil, err
	}
	return fs.Args(), nil
}

func find(args []string) (cmd *Command, rest []string) {
	for _, c := range Commands() {
		if c.Verb == "" && args[0] == c.Noun {
			return c, args[1:]
		}
		if c.Verb != "" && len(args) > 1 && args[0] == c.Noun && args[1] == c.Verb {
			return c, args[2:]
		}
	}
	return nil, nil
}

// unknown suggests the nearest command, or says which verbs a noun has.
func unknown(env *Env, args []string) int {
	commands := commandsOf(args[0])
	if len(commands) == 0 {
		return report(env, nil, noSuchCommand(args))
	}
	if len(args) > 1 && (args[1] == "-h" || args[1] == "--help" || args[1] == "help") {
		return report(env, nil, help(env, args[:1]))
	}
	if len(suggestCommands(args)) > 0 || plainWay(args) != "" {
		return report(env, nil, noSuchCommand(args))
	}
	fmt.Fprintf(env.Stderr, "dcctl: %s needs one of:\n", args[0])
	writeList(env.Stderr, commands)
	return ExitUsage
}

// report prints err and turns it into an exit status.
func report(env *Env, cmd *Command, err error) int {
	if err == nil {
		return ExitDone
	}
	if e, ok := errors.AsType[exitError](err); ok {
		return int(e)
	}
	if errors.Is(err, context.Canceled) { // Ctrl-C is no news
		return ExitFailed
	}
	if e, ok := errors.AsType[usageError](err); ok {
		fmt.Fprintln(env.Stderr, "dcctl:", e.msg)
		if cmd != nil {
			fmt.Fprintf(env.Stderr, "usage: %s\nRun `dcctl help %s` for details.\n", usageLine(cmd), cmd.Name())
		}
		return ExitUsage
	}
	env.impatient = true
	fmt.Fprintln(env.Stderr, "dcctl:", explain(env, err))
	return ExitFailed
}
