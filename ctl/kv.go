package ctl

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func kvSplit() *Command {
	return onRanges("split", "KEY", "users m", "divide a table: from the row KEY on it is a range of its own",
		"A transaction lies in one range, so split where rows have nothing to do with each other.")
}

func kvMerge() *Command {
	return onRanges("merge", "KEY", "users m", "join the range that begins at KEY to the one before", "It is moved to that one's group first.")
}

func kvMove() *Command {
	return onRanges("move", "START GROUP", "users m kv/1", "move a range to another group while it is read and written",
		"START is - for the first range. GROUP is named like kv/1, which is made if there are nodes enough, or like g7.")
}

func kvSpread() *Command {
	return onRanges("spread", "", "users", "deal a table's ranges out to as many groups as there are nodes", "They are read and written meanwhile.")
}

// onRanges is a command that writes a line to a table's ctl, waits until that is done, and shows the ranges.
func onRanges(verb, words, example, short, long string) *Command {
	return &Command{
		Noun: "kv", Verb: verb, Args: strings.TrimSpace("TABLE " + words), Short: short, Example: "dcctl kv " + verb + " " + example,
		Long: long + " Prints the table's ranges, a line each: start, end, group, leader, bytes.\n" +
			"With plain tools: echo " + strings.TrimSpace(verb+" "+words) + " > /dc/kv/TABLE/.dc/ctl; cat /dc/kv/TABLE/.dc/ranges",
		Run: func(ctx context.Context, env *Env, _ any, args []string) error {
			if len(args) != 1+len(strings.Fields(words)) {
				return usagef("kv %s needs TABLE %s", verb, words)
			}
			line := verb
			for _, word := range args[1:] {
				if word != "-" || verb != "move" {
					word = strings.ReplaceAll(strconv.Quote(word), " ", `\x20`) // one word
				}
				line += " " + word
			}
			if err := until(ctx, func() error { return env.tellTable(args[0], line) }); err != nil {
				return err
			}
			return env.copyOut(filepath.Join("kv", args[0], ".dc/ranges"))
		},
	}
}

// tellTable writes a line to a table's ctl until the answer is not "try again". Not through an os.File, which would do that unseen.
func (e *Env) tellTable(table, line string) error {
	path, err := e.inTree(filepath.Join("kv", table, ".dc/ctl"))
	if err != nil {
		return err
	}
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	for began := time.Now(); ; {
		switch _, err := unix.Write(fd, []byte(line+"\n")); err {
		case nil:
			return nil
		case unix.EAGAIN, unix.EINTR:
			fmt.Fprintf(e.Stderr, "dcctl: not done after %s, waiting on (dcctl why; dcctl kv top %s)\n", time.Since(began).Round(time.Second), table)
		default:
			return &os.PathError{Op: "write", Path: path, Err: err}
		}
	}
}

func kvTop() *Command {
	return &Command{
		Noun: "kv", Verb: "top", Args: "[TABLE...]", Short: "a live table of ranges, the busiest first",
		Long:    "Load is operations a second over five seconds. It is printed once if the output is no terminal. With plain tools: watch cat /dc/kv/TABLE/.dc/top",
		Example: "dcctl kv top\ndcctl kv top users",
		Flags:   func(fs *flag.FlagSet) any { return fs.Duration("every", time.Second, "`time` between two looks") },
		Run: func(ctx context.Context, env *Env, every any, tables []string) (err error) {
			if env.Mount, err = env.mount(); err != nil {
				return err
			}
			return redraw(ctx, env, max(*every.(*time.Duration), lookEvery), func(w io.Writer) error { return drawRanges(env, w, tables) })
		},
	}
}

// drawRanges shows those of some tables; of none, of all that the caller may look into.
func drawRanges(env *Env, w io.Writer, names []string) error {
	asked := len(names) > 0
	if !asked {
		tables, err := os.ReadDir(filepath.Join(env.Mount, "kv"))
		if err != nil {
			return err
		}
		for _, t := range tables {
			names = append(names, t.Name())
		}
	}
	all := &table{columns: []string{"table"}}
	for _, name := range names {
		t, err := env.readTable(filepath.Join("kv", name, ".dc/top"))
		if !asked && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
			continue
		} else if err != nil {
			return err
		}
		all.columns = append(all.columns[:1], t.columns...)
		for _, row := range t.rows {
			all.rows = append(all.rows, append([]string{name}, row...))
		}
	}
	load := func(row []string) int {
		n, _ := strconv.Atoi(all.cell(row, "load"))
		return n
	}
	slices.SortStableFunc(all.rows, func(a, b []string) int { return cmp.Compare(load(b), load(a)) })
	return all.print(w, env.JSON)
}
