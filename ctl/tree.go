package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/strict"
)

// The commands of this file work through the mount, with the same files that people use.

func kvCommands() []*Command {
	type scanOpts struct {
		from, to, prefix, format, after, at, match, bounds string
		limit                                              int
		keys, reverse, skipDenied                          bool
		index                                              indexWords
	}
	return []*Command{
		listCommand("kv", "kv", "list the tables, or a table's rows", "[TABLE]", "ls /dc/kv/TABLE"),
		{
			Noun: "kv", Verb: "scan", Args: "TABLE", Short: "stream a table's rows in key or index order",
			Long:    "With plain tools: exec 3<>/dc/kv/TABLE/.dc/scan; echo 'prefix=a limit=10' >&3; cat <&3",
			Example: "dcctl kv scan users --prefix a --limit 10\ndcctl kv scan users --index age --from 18 --to 65",
			Flags: func(fs *flag.FlagSet) any {
				o := &scanOpts{}
				fs.StringVar(&o.from, "from", "", "start at this `key`")
				fs.StringVar(&o.to, "to", "", "stop before this `key`")
				fs.StringVar(&o.prefix, "prefix", "", "print only keys with this `prefix`")
				fs.StringVar(&o.after, "after", "", "start after this `key`")
				fs.StringVar(&o.at, "at", "", "read the table as it was at this `revision`")
				fs.StringVar(&o.match, "match", "", "print only rows whose value matches this `regexp`")
				fs.StringVar(&o.bounds, "range", "",
					"scan only the ranges between two bounds from .dc/ranges, given as `START/END`")
				fs.StringVar(&o.format, "format", "json",
					"the output format: json, tsv (drops a last newline), tsv-exact or binary")
				fs.IntVar(&o.limit, "limit", 0, "print at most this many `rows`")
				fs.BoolVar(&o.keys, "keys-only", false, "print keys without their values")
				fs.BoolVar(&o.reverse, "reverse", false, "scan in descending key order")
				fs.BoolVar(&o.skipDenied, "skip-denied", false, "skip rows that you may not read, instead of failing")
				o.index.addFlags(fs)
				return o
			},
			Run: func(_ context.Context, env *Env, opts any, args []string) error {
				if len(args) != 1 {
					return usagef("kv scan needs one table")
				}
				o := opts.(*scanOpts)
				if o.limit < 0 {
					return usagef("--limit cannot be negative")
				}
				q := []string(o.index)
				for name, v := range map[string]string{"from": o.from, "to": o.to, "prefix": o.prefix, "format": o.format, "after": o.after, "at": o.at, "match": o.match} {
					if strings.ContainsAny(v, strict.Space+`"`) {
						v = strconv.Quote(v)
					}
					if v != "" {
						q = append(q, name+"="+v)
					}
				}
				if o.bounds != "" { // quoted as in .dc/ranges
					q = append(q, "range="+o.bounds)
				}
				if o.limit > 0 {
					q = append(q, fmt.Sprintf("limit=%d", o.limit))
				}
				if o.keys {
					q = append(q, "keys-only")
				}
				if o.reverse {
					q = append(q, "reverse")
				}
				if o.skipDenied {
					q = append(q, "skip-denied")
				}
				path, err := env.inTree(filepath.Join("kv", args[0], ".dc/scan"))
				if err != nil {
					return err
				}
				return call(env, path, strings.NewReader(strings.Join(q, " ")+"\n"))
			},
		},
		kvLoad(), kvDump(), kvIndex(), kvSearch(),
		kvSplit(), kvMerge(), kvMove(), kvSpread(), kvTop(),
	}
}

func lockCommands() []*Command {
	type runOpts struct{ shared, try bool }
	return []*Command{
		{
			Noun: "lock", Verb: "ls",
			Short: "list the holders and waiters of all locks",
			Long:  "With plain tools: cat /dc/lock/.dc/locks", Example: "dcctl lock ls",
			Run: func(_ context.Context, env *Env, _ any, args []string) error {
				if len(args) > 0 {
					return usagef("lock ls takes no arguments")
				}
				if env.JSON {
					env = env.withStreams(nil, &jsonLines[lockJSON]{to: env.Stdout, object: lockObject})
				}
				return env.copyOut("lock/.dc/locks")
			},
		},
		{
			Noun: "lock", Verb: "run", Args: "LOCK [--] COMMAND [ARG ...]",
			Short: "run a command while holding a cluster-wide lock",
			Long: "Waits for the lock, then runs the command with the lock's fencing token in DC_FENCE. If the " +
				"lock is lost, the command and all its descendants get SIGTERM, and SIGKILL half a second later.\n" +
				"With plain tools: flock /dc/lock/LOCK COMMAND",
			Example: "dcctl lock run leader ./only-one-of-me",
			Exits: ", 3 the lock is held and --try was given, 4 the lock was lost; otherwise the command's own " +
				"status",
			Flags: func(fs *flag.FlagSet) any {
				o := &runOpts{}
				fs.BoolVar(&o.shared, "shared", false, "take a shared lock instead of an exclusive one")
				fs.BoolVar(&o.try, "try", false, "exit with status 3 instead of waiting if the lock is held")
				return o
			},
			Run: func(ctx context.Context, env *Env, opts any, args []string) error {
				o := opts.(*runOpts)
				if len(args) > 1 && args[1] == "--" {
					args = slices.Delete(args, 1, 2)
				}
				if len(args) < 2 {
					return usagef("lock run needs a lock and a command")
				}
				return runLocked(ctx, env, args, o.shared, o.try)
			},
		},
		lockCas(),
	}
}

func runLocked(ctx context.Context, env *Env, args []string, shared, try bool) error {
	path, err := env.inTree(filepath.Join("lock", args[0]))
	if err != nil {
		return err
	}
	f, err := openLock(path)
	if err != nil {
		return err
	}
	defer f.Close()
	how := unix.LOCK_EX
	if shared {
		how = unix.LOCK_SH
	}
	if try {
		how |= unix.LOCK_NB
	}
	if err := flock(ctx, f, how); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			fmt.Fprintf(env.Stderr, "dcctl: %s is held; see dcctl lock ls\n", args[0])
			return exitError(3)
		}
		return &os.PathError{Op: "flock", Path: path, Err: err}
	}
	fence := make([]byte, 32)
	n, err := unix.Fgetxattr(int(f.Fd()), "user.dc.fence", fence)
	if err != nil {
		return &os.PathError{Op: "getxattr user.dc.fence", Path: path, Err: err}
	}
	cmd := exec.Command(args[1], args[2:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = env.Stdin, env.Stdout, env.Stderr
	cmd.Env = append(os.Environ(), "DC_FENCE="+string(fence[:n]))
	return runWhileHeld(ctx, env, cmd, f, args[0])
}

// flock waits for the lock or for ctx.
func flock(ctx context.Context, f *os.File, how int) error {
	return until(ctx, func() error {
		for {
			if err := unix.Flock(int(f.Fd()), how); !errors.Is(err, unix.EINTR) || ctx.Err() != nil { // else the runtime's own signals
				return err
			}
		}
	})
}

// listCommand lists a directory of the tree, or one of its children.
func listCommand(noun, tree, short, args, plain string) *Command {
	return &Command{
		Noun: noun, Verb: "ls", Args: args, Short: short, Long: "With plain tools: " + plain, Example: "dcctl " + noun + " ls",
		Run: func(_ context.Context, env *Env, _ any, given []string) error {
			if len(given) > 1 || len(given) == 1 && args == "" {
				return usagef("%s ls takes %s", noun, map[bool]string{true: "no arguments", false: "one name at most"}[args == ""])
			}
			dir, err := env.inTree(filepath.Join(append([]string{tree}, given...)...))
			if err != nil {
				return err
			}
			f, err := os.Open(dir)
			if err != nil {
				return err
			}
			defer f.Close()
			for {
				names, err := f.Readdirnames(1024)
				for _, n := range names {
					if err := printLine(env, n, nameJSON{n}); err != nil {
						return err
					}
				}
				if err != nil {
					if errors.Is(err, io.EOF) {
						return nil
					}
					return err
				}
			}
		},
	}
}

// copyOut prints a file of the tree; a stream until it ends or dcctl is interrupted.
func (e *Env) copyOut(path string) error {
	path, err := e.inTree(path)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(e.Stdout, onlyReader{f})
	return err
}

// callFile sends a file of this machine (or - for standard input) through a clone file of the tree.
func (e *Env) callFile(clone, file string) error {
	path, err := e.inTree(clone)
	if err != nil {
		return err
	}
	if file == "-" {
		return call(e, path, e.Stdin)
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	return call(e, path, f)
}
