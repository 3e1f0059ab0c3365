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
	return onRanges("split", "KEY", "users m", "split a table's range in two; the new range starts at KEY",
		"Transactions are fastest in one group, so choose a KEY that does not separate rows that change together.")
}

func kvMerge() *Command {
	return onRanges("merge", "KEY", "users m", "merge the range that starts at KEY into the previous range",
		"If the two are in different groups, the range first moves to the group of the previous one.")
}

func kvMove() *Command {
	return onRanges("move", "START GROUP", "users m kv/1", "move a range to another group while it is in use",
		"START is the start of the range, or - for the first range. GROUP is a name such as kv/1 or an id such as "+
			"g7. A group with such a name is created if needed and if there are enough nodes.")
}

func kvSpread() *Command {
	return onRanges("spread", "", "users", "spread a table's ranges over as many groups as there are nodes",
		"The table can be read and written while its ranges move.")
}

// onRanges is a command that writes a line to a table's ctl, waits until that is done, and shows the ranges.
func onRanges(verb, words, example, short, long string) *Command {
	return &Command{
		Noun: "kv", Verb: verb, Args: strings.TrimSpace("TABLE " + words), Short: short, Example: "dcctl kv " + verb + " " + example,
		Long: long + " Prints one line for each range of the table: its start, end, group, leader " +
			"and bytes.\n" +
			"With plain tools: echo " + strings.TrimSpace(verb+" "+words) + " > /dc/kv/TABLE/.dc/ctl; cat /dc/kv/TABLE/.dc/ranges",
		Flags: func(fs *flag.FlagSet) any { return fs.Duration("timeout", tableTimeout, "give up after this `time`") },
		Run: func(ctx context.Context, env *Env, timeout any, args []string) error {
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
			tell := func() error { return env.tellTable(args[0], line, *timeout.(*time.Duration)) }
			if err := until(ctx, tell); err != nil {
				return err
			}
			if env.JSON {
				return env.printTable(filepath.Join("kv", args[0], ".dc/top"))
			}
			return env.copyOut(filepath.Join("kv", args[0], ".dc/ranges"))
		},
	}
}

// tableTimeout is for how long a line for a table's ctl is tried again by default.
const tableTimeout = time.Hour

// tellTable writes a line to a table's ctl until the answer is not "try again". Not through an os.File, which would do that unseen.
func (e *Env) tellTable(table, line string, timeout time.Duration) error {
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
			if time.Since(began) >= timeout {
				return fmt.Errorf("gave up after %s; see dcctl why and dcctl kv top %s", timeout, table)
			}
			fmt.Fprintf(e.Stderr, "dcctl: not done after %s, still waiting (see dcctl why and dcctl kv top %s)\n",
				time.Since(began).Round(time.Second), table)
		default:
			return &os.PathError{Op: "write", Path: path, Err: err}
		}
	}
}

func kvTop() *Command {
	return &Command{
		Noun: "kv", Verb: "top", Args: "[TABLE...]",
		Short: "show a live table of ranges, busiest first",
		Long: "The load is in operations per second, averaged over five seconds. If the output is not a " +
			"terminal, the table is printed once.\n" +
			"With plain tools: watch cat /dc/kv/TABLE/.dc/top",
		Example: "dcctl kv top\ndcctl kv top users",
		Flags:   func(fs *flag.FlagSet) any { return fs.Duration("every", time.Second, "`time` between updates") },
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
