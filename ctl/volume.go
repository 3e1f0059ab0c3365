package ctl

import (
	"context"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
)

func volumeCommands() []*Command {
	return []*Command{
		{
			Noun: "volume", Verb: "ls", Short: "list exclusive and local volumes and the tasks that hold them",
			Long: "A volume is held or free. For a free one, the job, task and node are those of its last holder. " +
				"A local one can also be removing, until its node has deleted it, or lost, if its node was removed. " +
				"Root sees all volumes, and other users those of their own jobs.\n" +
				"With plain tools: cat /dc/jobs/.dc/volumes",
			Example: "dcctl volume ls",
			Run:     listVolumes,
		},
		{
			Noun: "volume", Verb: "rm", Args: "VOLUME...", Short: "remove volumes that no task holds",
			Long: "VOLUME is a name in the last column of `dcctl volume ls`. The files of an exclusive volume stay in " +
				"/dc/data; remove them with rm. The files of a local volume are deleted, and its task may then " +
				"start on any node.\nWith plain tools: echo rm VOLUME > /dc/jobs/.dc/volumes.ctl",
			Example: "dcctl volume rm /dc/data/vol/db-0\ndcctl volume rm web/0/cache",
			Run:     removeVolumes,
		},
	}
}

func listVolumes(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("volume ls takes no arguments")
	}
	t, err := env.readTable("jobs/.dc/volumes")
	if err != nil {
		return err
	}
	slices.SortStableFunc(t.rows, func(a, b []string) int {
		return strings.Compare(t.cell(a, "volume"), t.cell(b, "volume"))
	})
	if env.JSON || writesToTerminal(env.Stdout) { // scripts count the columns
		env.addVolumeOwners(ctx, t)
	}
	return t.print(env.Stdout, env.JSON)
}

func removeVolumes(_ context.Context, env *Env, _ any, args []string) error {
	if len(args) == 0 {
		return usagef("name a volume; see `dcctl volume ls`")
	}
	ctl, err := env.inTree("jobs/.dc/volumes.ctl")
	if err != nil {
		return err
	}
	removed := &table{columns: []string{"removed"}}
	for _, name := range args {
		if listed, err := url.PathUnescape(name); err == nil {
			name = listed
		}
		if err = os.WriteFile(ctl, []byte("rm "+url.PathEscape(path.Clean(name))+"\n"), 0); err != nil {
			break
		}
		removed.rows = append(removed.rows, []string{name})
	}
	if env.JSON {
		_ = removed.print(env.Stdout, true) // the error that matters is the removal's
	}
	return err
}
