package ctl

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"

	"missingos/srv/dc/chans"
)

func topicCommands() []*Command {
	return []*Command{
		listCommand("topic", "topics", "list the topics", "", "ls /dc/topics"),
		{
			Noun: "topic", Verb: "stat", Args: "TOPIC",
			Short: "show a topic's size and its partitions",
			Long:  "With plain tools: cd /dc/topics/TOPIC/.dc; cat stat partitions", Example: "dcctl topic stat orders",
			Run: runTopicStat,
		},
		topicPublish(),
		topicTail(),
		topicTake(),
		{
			Noun: "topic", Verb: "groups", Args: "TOPIC", Short: "list a topic's consumer groups and how far behind they are",
			Long: "With plain tools: cd /dc/topics/TOPIC/groups; head */lag", Example: "dcctl topic groups orders",
			Run: func(_ context.Context, env *Env, _ any, args []string) error {
				if len(args) != 1 {
					return usagef("topic groups needs one topic")
				}
				return printGroups(env, args[0], nil, "lag", "group", "lag")
			},
		},
		{
			Noun: "topic", Verb: "lag", Args: "TOPIC [GROUP ...]",
			Short: "show the position of consumer groups in each partition",
			Long: "OFFSET is the first message that has not been acknowledged. NEXT is the first message that " +
				"has never been delivered.\n" +
				"With plain tools: cat /dc/topics/TOPIC/groups/GROUP/partitions",
			Example: "dcctl topic lag orders billing",
			Run: func(_ context.Context, env *Env, _ any, args []string) error {
				if len(args) == 0 {
					return usagef("topic lag needs a topic")
				}
				return printGroups(env, args[0], args[1:], "partitions", "group", "partition", "offset", "next", "lag")
			},
		},
		topicCall(),
	}
}

func runTopicStat(_ context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("topic stat needs one topic")
	}
	dir, err := env.inTree(filepath.Join("topics", args[0], ".dc"))
	if err != nil {
		return err
	}
	if env.JSON {
		return env.copyOut(filepath.Join(dir, "stat.json"))
	}
	rows, err := readRows(filepath.Join(dir, "partitions"))
	if err == nil {
		err = env.copyOut(filepath.Join(dir, "stat"))
	}
	if err != nil {
		return err
	}
	fmt.Fprintln(env.Stdout)
	return printRows(env, []string{"partition", "group", "first", "next", "messages", "bytes"}, rows)
}

func topicTail() *Command {
	type opts struct {
		from      string
		partition int
	}
	return &Command{
		Noun: "topic", Verb: "tail", Args: "TOPIC", Short: "print new messages as they arrive",
		Long: "With --json, each message is printed with its offset, time, key and headers.\n" +
			"With plain tools: cat /dc/topics/TOPIC/tail, or read .dc/fetch",
		Example: "dcctl topic tail orders\ndcctl topic tail orders --from -10m --json",
		Flags: func(fs *flag.FlagSet) any {
			o := &opts{}
			fs.StringVar(&o.from, "from", "latest",
				"start at this `position`: earliest, latest, an offset, -N (before the end), a time, or an age such "+
					"as -10m")
			fs.IntVar(&o.partition, "partition", -1, "read only the partition with this `number`")
			return o
		},
		Run: func(ctx context.Context, env *Env, given any, args []string) error {
			if len(args) != 1 {
				return usagef("topic tail needs one topic")
			}
			o := given.(*opts)
			request := "follow from=" + o.from
			if o.partition >= 0 {
				request += fmt.Sprint(" partition=", o.partition)
			}
			if !env.JSON {
				request += " format=raw"
			}
			path, err := env.inTree(filepath.Join("topics", args[0], ".dc/fetch"))
			if err != nil {
				return err
			}
			return until(ctx, func() error { return call(env, path, strings.NewReader(request)) })
		},
	}
}

// until waits for fn, which blocks in the mount, or for ctx; the blocked thread is given up with the process then.
func until(ctx context.Context, fn func() error) error {
	_, err := chans.Await(ctx, 0, fn)
	return err
}

// printGroups prints the lines of one file of consumer groups, of all if none is named, each after its group's name.
func printGroups(env *Env, topic string, groups []string, file string, columns ...string) error {
	dir, err := env.inTree(filepath.Join("topics", topic, "groups"))
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, e := range entries {
			groups = append(groups, e.Name())
		}
	}
	var all [][]string
	for _, g := range groups {
		rows, err := readRows(filepath.Join(dir, g, file))
		if err != nil {
			return err
		}
		for _, row := range rows {
			all = append(all, append([]string{g}, row...))
		}
	}
	return printRows(env, columns, all)
}

func readRows(path string) (rows [][]string, err error) {
	text, err := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		rows = append(rows, strings.Fields(line))
	}
	return rows, err
}

// printRows prints a table, or with --json an object a row, whose first column is a name and the others numbers.
func printRows(env *Env, columns []string, rows [][]string) error {
	if env.JSON {
		for _, row := range rows {
			object := map[string]any{columns[0]: row[0]}
			for i := 1; i < min(len(row), len(columns)); i++ {
				object[columns[i]] = json.Number(row[i])
			}
			if err := json.NewEncoder(env.Stdout).Encode(object); err != nil {
				return err
			}
		}
		return nil
	}
	t := tabwriter.NewWriter(env.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, strings.ToUpper(strings.Join(columns, "\t")))
	for _, row := range rows {
		fmt.Fprintln(t, strings.Join(row, "\t"))
	}
	return t.Flush()
}
