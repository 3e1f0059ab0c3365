package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"missingos/ctl/internal/slurm"
	"missingos/scheduler/driver/session"
	"missingos/scheduler/jobspec"
)

// SlurmMain runs one of Slurm's commands if the program was called by its name, and then returns its exit status.
func SlurmMain(argv []string) (status int, is bool) {
	if len(argv) > 2 && argv[1] == jobspec.SrunHelper { // a shell cannot choose the name
		argv = append([]string{"srun"}, argv[1:]...)
	}
	if len(argv) == 0 || !slices.Contains(slurm.Names(), filepath.Base(argv[0])) {
		return 0, false
	}
	env := &Env{
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv,
		Dir: os.Getenv("DC_DIR"), Mount: os.Getenv("DC_MOUNT"),
	}
	return slurm.Main(&slurm.Env{
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Environ: os.Environ(),
		Mount: sync.OnceValues(env.mount), Cause: func(err error) string { return causeOf(env, err) },
		Terminal: func(ctx context.Context, job string, command []string, via io.ReadWriteCloser) (int, error) {
			err := env.runSessionVia(ctx, via, job, "0", &session.Start{Command: command}, true)
			if status, ok := errors.AsType[exitError](err); ok {
				return int(status), nil
			}
			return 0, err
		},
	}, filepath.Base(argv[0]), argv[1:]), true
}

func slurmCommands() []*Command {
	return []*Command{{
		Noun: "slurm", Verb: "install", Args: "DIR", Short: "link Slurm's commands into a directory",
		Long: "Makes sbatch, srun, salloc, squeue, sacct, scancel, sinfo, scontrol and sacctmgr symbolic links to " +
			"dcctl. They find the cluster as dcctl does. Other files with those names are not replaced.\n" +
			"With plain tools: ln -s $(command -v dcctl) DIR/sbatch",
		Example: "dcctl slurm install /usr/local/bin",
		Run:     installSlurm,
	}}
}

func installSlurm(_ context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("slurm install needs one directory")
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	for _, name := range slurm.Names() {
		path := filepath.Join(args[0], name)
		target, _ := os.Readlink(path)
		if _, err := os.Lstat(path); err == nil && target != program && filepath.Base(target) != "dcctl" {
			return fmt.Errorf("%s exists and is not a link to dcctl; remove it, or choose another directory", path)
		}
	}
	if err := os.MkdirAll(args[0], 0o755); err != nil {
		return err
	}
	links := &table{columns: []string{"link", "target"}}
	for _, name := range slurm.Names() {
		path := filepath.Join(args[0], name)
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.Symlink(program, path); err != nil {
			return err
		}
		links.rows = append(links.rows, []string{path, program})
	}
	if env.JSON {
		return links.print(env.Stdout, true)
	}
	return nil
}
