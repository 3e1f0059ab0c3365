package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

type volumeShell struct {
	diskTask
	terminal          terminalFlags
	readOnly, workers bool
	stateDir          string
}

func volumeDiskCommands() []*Command {
	return append(endingWithin(cleanupGrace, volumeShellCommand(), volumeImportCommand()),
		endingWithin(printGrace, volumeTrustCommand())...)
}

func volumeShellCommand() *Command {
	return &Command{
		Noun: "volume", Verb: "shell", Args: "SOURCE [-- COMMAND [ARG ...]]", keepDashes: true,
		Short: "run a shell or a command in a disk, or in a snapshot of one",
		Long: "It runs in a task, beside those that have the disk, with the programs of that node. It is root " +
			"for the disk's files, so use chown on those that you create. It gets standard input, and a terminal " +
			"as with `dcctl job exec`. It runs on a worker only if `dcctl volume ls` shows the disk as not " +
			"trusted, or with --workers.\n" +
			"A SOURCE that leads through .dc/snapshots is cloned to a temporary directory, and is read-only. " +
			"If dcctl is killed, the task ends by itself, and the next shell in a snapshot removes the clone.\n" +
			"With plain tools: submit a job with the disk and `own-users: true`.",
		Example: "dcctl volume shell /dc/data/vol/db\n" +
			"dcctl volume shell /dc/data/vol/.dc/snapshots/monday/db -- tar c . > db.tar",
		Exits: ", otherwise the exit status of the command",
		Flags: func(fs *flag.FlagSet) any {
			o := &volumeShell{}
			o.addFlags(fs)
			o.terminal.add(fs)
			fs.BoolVar(&o.readOnly, "read-only", false, "let the command change nothing on the disk")
			fs.BoolVar(&o.workers, "workers", false, "allow a worker, as the snapshot of a worker's disk needs")
			stateDirFlag(fs, &o.stateDir)
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) == 0 || args[0] == "--" || len(args) > 1 && args[1] != "--" {
				return usagef("volume shell needs one source, and -- before a command")
			}
			ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGPIPE)
			defer stop()
			return opts.(*volumeShell).open(ctx, env, args[0], args[min(2, len(args)):])
		},
	}
}

func (o *volumeShell) open(ctx context.Context, env *Env, name string, command []string) error {
	terminal, err := o.terminal.choose(env.typedAtPrompt() || len(command) == 0 && env.onTerminal())
	if err != nil {
		return err
	}
	if len(command) == 0 {
		command = []string{"/bin/sh", "-c", `exec "$(command -v bash || echo sh)"`}
	} else if !utf8.ValidString(strings.Join(command, " ")) {
		return usagef("the command is not valid UTF-8; pass such bytes on standard input")
	}
	area, source, err := findDisk(env, o.stateDir, name)
	if err != nil {
		return err
	}
	caller, err := area.caller()
	if err != nil {
		return err
	}
	if caller.uid == 0 && max(source.owner.uid, source.owner.gid) > dc.LastImageID { // root's range lacks that id
		o.User = source.owner.String()
	}
	o.Name = randomName("volume")
	if strings.Contains(source.spec, "/.dc/snapshots/") {
		clone, err := env.newScratchDisk(area)
		if err != nil {
			return err
		}
		defer env.removeScratchDisk(clone)
		if err := tellDir(clone.path, "clone "+url.PathEscape(source.spec)+" disk"); err != nil {
			return err
		}
		if source, err = clone.source(); err != nil {
			return err
		}
		o.Name, o.readOnly = clone.job, true
	}
	// A disk never shrinks, so the least size leaves it as it is.
	size := fmt.Sprint(jobspec.MinDiskMiB, "M")
	o.Volumes = map[string]diskVolume{
		diskTarget: {Source: source.spec, Ino: source.ino, Disk: size, ReadOnly: o.readOnly},
	}
	if !o.workers && !env.isUntrusted(source.spec) {
		o.Constraints = []string{notOnWorkers}
	}
	return o.run(ctx, env, env, command, terminal)
}

// isUntrusted tells whether a disk is listed as one that only workers mount.
func (e *Env) isUntrusted(source string) bool { return e.diskCell(source, "trusted") == "false" }

// findDisk refuses a source in which a task would create a disk.
func findDisk(env *Env, stateDir, name string) (area scratchArea, source dataPath, err error) {
	if area, err = newScratchArea(env, stateDir); err == nil {
		source, err = area.findDir(name)
	}
	if err != nil {
		return area, source, err
	}
	switch info, err := os.Lstat(filepath.Join(source.local, file.DiskImage)); {
	case source.spec == "":
		return area, source, fmt.Errorf("%s is not in /dc/data", name)
	case errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0:
		return area, source, fmt.Errorf("%s has no disk; see `dcctl volume ls` and `dcctl help volume import`", name)
	default:
		return area, source, err
	}
}

func tellDir(dir, line string) error { return os.WriteFile(dir+"/.dc/ctl", []byte(line+"\n"), 0) }

func volumeTrustCommand() *Command {
	return &Command{
		Noun: "volume", Verb: "trust", Args: "SOURCE", Short: "let full members mount a disk that a worker has held",
		Long: "For administrators. Whoever has written the bytes of an image can attack the kernel that mounts it, " +
			"so use this only if you trust root on those workers. It also makes a disk of an image that was " +
			"copied as an ordinary file.\nWith plain tools: echo trust-disk > SOURCE/.dc/ctl",
		Example: "dcctl volume trust /dc/data/vol/db",
		Run: func(_ context.Context, env *Env, _ any, args []string) error {
			if len(args) != 1 {
				return usagef("volume trust needs one source")
			}
			_, source, err := findDisk(env, "", args[0])
			if err == nil {
				defer source.dir.Close()
				err = tellDir(descriptorPath(source.dir), "trust-disk")
			}
			if err != nil || !env.JSON {
				return err
			}
			return (&table{[]string{"trusted"}, [][]string{{source.spec}}}).print(env.Stdout, true)
		},
	}
}
