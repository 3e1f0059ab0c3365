package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc/file"
)

func dataRollbackCommand() *Command {
	return &Command{
		Noun: "data", Verb: "rollback", Args: "DIR SNAPSHOT",
		Short: "return a directory to one of its snapshots",
		Long: "The present state is first kept as a new snapshot, whose name is printed. A rollback to that one " +
			"undoes this one. Stop the programs that write to DIR before you begin. If the command is " +
			"interrupted, run it again.\n" +
			"With plain tools: echo rollback SNAPSHOT > DIR/.dc/ctl",
		Example: "dcctl data rollback /dc/data/site monday",
		Run:     runDataRollback,
	}
}

func runDataRollback(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) != 2 {
		return usagef("data rollback needs a directory and the name of a snapshot")
	}
	control, err := filepath.Abs(args[0] + "/.dc")
	if err != nil {
		return err
	}
	before, err := undoSnapshots(control)
	if err != nil {
		return fmt.Errorf("%s is no directory of /dc/data: %w", args[0], err)
	}
	done := make(chan error, 1)
	go func() { done <- os.WriteFile(control+"/ctl", []byte("rollback "+url.PathEscape(args[1])+"\n"), 0) }()
	if err := awaitRollback(ctx, env, control, done); err != nil {
		return err
	}
	after, err := undoSnapshots(control)
	if err != nil {
		return err
	}
	var undo string
	if i := slices.IndexFunc(after, func(name string) bool { return !slices.Contains(before, name) }); i >= 0 {
		undo = after[i]
	}
	if len(before) > 0 {
		fmt.Fprintf(env.Stderr, "dcctl: if this has repeated an unfinished rollback, the original state is in the "+
			"snapshot of the first attempt; the latest of %d earlier ones is %s\n", len(before), before[len(before)-1])
	}
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(map[string]string{"dir": args[0], "snapshot": args[1], "undo": undo})
	}
	_, err = fmt.Fprintf(env.Stdout, "rolled back to %s; the state before is the snapshot %s\n", args[1], undo)
	return err
}

func undoSnapshots(control string) (names []string, err error) {
	entries, err := os.ReadDir(control + "/snapshots")
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), file.UndoSnapshotPrefix) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func awaitRollback(ctx context.Context, env *Env, control string, done <-chan error) error {
	progress := newProgressLine(env)
	defer progress.clear()
	for {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return errors.New("interrupted: the rollback may be unfinished; run the command again")
		case <-time.After(lookEvery):
		}
		text, _ := os.ReadFile(control + "/ctl") // without it there is no progress to show
		for line := range strings.Lines(string(text)) {
			var compared, made, changes int
			if _, err := fmt.Sscanf(line, file.RollbackProgress, &compared, &made, &changes); err == nil {
				progress.show(made, changes, fmt.Sprintf("changes, %d names compared", compared))
			}
		}
	}
}
