package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/tools"
)

func composeCopyCommand() *Command {
	return composeVerb(composeCopy, func(fs *flag.FlagSet, o *composeOptions) {
		fs.BoolVar(&o.copy.Owners, "a", false, "keep the owners of the files")
		fs.BoolVar(&o.copy.Owners, "archive", false, "the same as -a")
		fs.BoolVar(&o.copy.FollowLink, "L", false, "if the source is a symbolic link, copy what it points to")
		fs.BoolVar(&o.copy.FollowLink, "follow-link", false, "the same as -L")
		fs.IntVar(&o.index, "index", 0, "use only the `nth` running task of the service")
	}, &Command{
		Verb: "cp", Args: "SOURCE DESTINATION", Short: "copy files to or from the running tasks of a service",
		Long: "One path is SERVICE:PATH. The other is on this machine, or - for a tar archive. It copies from the " +
			"first task, or to all of them. Files outside a volume end with their task. See dc-compose-commands(7).",
		Example: "dcctl compose cp db:/backups/today.sql .\ndcctl compose cp ./themes/. web:/data/themes",
	})
}

// splitServicePath returns no service for a path of this machine.
func splitServicePath(arg string) (service, path string) {
	service, path, found := strings.Cut(arg, ":")
	if !found || service == "" || strings.HasPrefix(service, ".") || strings.Contains(service, "/") {
		return "", arg
	}
	if path == tools.Stream {
		path = "/" + path
	}
	return service, path
}

func composeCopy(ctx context.Context, c composeCall) error {
	if len(c.args) != 2 || c.index < 0 || !utf8.ValidString(strings.Join(c.args, " ")) {
		return usagef("compose cp needs two paths in UTF-8, and --index counts from 1")
	}
	var from, to string
	from, c.copy.From = splitServicePath(c.args[0])
	to, c.copy.To = splitServicePath(c.args[1])
	if (from == "") == (to == "") || c.copy.From == "" || c.copy.To == "" {
		return usagef("one path must be SERVICE:PATH, and the other one of this machine")
	}
	j, tasks, err := c.runningTasks(ctx, from+to)
	switch {
	case err != nil:
		return err
	case !j.parsed.Docker.Enabled:
		return fmt.Errorf("%s runs as under release 0.13; once the upgrade is finalized, run `dcctl compose up -d`",
			j.service)
	case from != "":
		return c.copyFrom(ctx, j, tasks[0])
	case c.copy.From == tools.Stream && len(tasks) > 1:
		return usagef("standard input can go to only one task; choose it with --index")
	}
	for _, task := range tasks {
		if err := c.copyTo(ctx, j, task); err != nil {
			return err
		}
	}
	return nil
}

func (c composeCall) copyFrom(ctx context.Context, j *composeJob, task string) error {
	pack := func(archive io.Writer) error {
		return c.withStreams(strings.NewReader(""), archive).runTool(ctx, j, task, c.copy.PackCommand())
	}
	if c.copy.To == tools.Stream {
		return pack(c.Stdout)
	}
	return pipeArchive(pack, c.copy.Unpack)
}

func (c composeCall) copyTo(ctx context.Context, j *composeJob, task string) error {
	unpack := func(archive io.Reader) error {
		return c.withStreams(archive, io.Discard).runTool(ctx, j, task, c.copy.UnpackCommand())
	}
	if c.copy.From == tools.Stream {
		return unpack(interruptible(ctx, c.Stdin))
	}
	return pipeArchive(func(archive io.Writer) error { return c.copy.Pack(archive, c.Stderr) }, unpack)
}

// pipeArchive succeeds only if both sides do.
func pipeArchive(pack func(io.Writer) error, unpack func(io.Reader) error) error {
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(pack(w)) }()
	if err := unpack(r); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, r)
	return err
}

// runTool runs a command as the image's root. A tool that fails has said why on standard error.
func (e *Env) runTool(ctx context.Context, j *composeJob, task string, command []string) error {
	start := &session.Start{Command: command, User: "0:0", Workdir: "/", Program: j.program}
	err := e.runSession(ctx, filepath.Base(j.dir), task, start, false)
	switch status, exited := errors.AsType[exitError](err); {
	case !exited:
		return err
	case status != 0:
		return fmt.Errorf("the copy has failed in task %s of %s", task, j.service)
	}
	return nil
}
