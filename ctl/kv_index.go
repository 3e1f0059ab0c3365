package ctl

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

type indexOptions struct{ drop, noWait bool }

func kvIndex() *Command {
	return &Command{
		Noun: "kv", Verb: "index", Args: "TABLE [NAME [DEFINITION]]", Short: "list, create or drop a table's indexes",
		Long: "Without NAME, lists the indexes. With a DEFINITION, creates the index NAME: json:.FIELD [unique] " +
			"indexes a field of JSON values, and text[:.FIELD] [stem[=LANGUAGE]] indexes words for dcctl kv search. " +
			"With NAME, the command waits until that index is built, and fails if the build does. The table stays " +
			"in use meanwhile, and the build continues if you interrupt the command. To look up rows, use " +
			"dcctl kv scan --index.\n" +
			"With plain tools: echo index NAME DEFINITION > /dc/kv/TABLE/.dc/ctl; grep ^index /dc/kv/TABLE/.dc/stat",
		Example: "dcctl kv index users email json:.email unique\ndcctl kv index users bio text:.bio stem\n" +
			"dcctl kv index users\ndcctl kv index users email --drop",
		Flags: func(fs *flag.FlagSet) any {
			o := &indexOptions{}
			fs.BoolVar(&o.drop, "drop", false, "remove the index NAME; the rows stay")
			fs.BoolVar(&o.noWait, "no-wait", false, "do not wait until the index is built")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			o := opts.(*indexOptions)
			switch {
			case len(args) == 0:
				return usagef("kv index needs a table")
			case o.drop && len(args) != 2:
				return usagef("kv index --drop needs a table and the name of an index")
			case len(args) > 1 && !slices.Equal(strings.Fields(args[1]), args[1:2]):
				return usagef("the name of an index must be one word, not %q", args[1])
			case strings.Contains(strings.Join(args[1:], " "), "\n"): // ctl would run the rest as a command
				return usagef("the definition of an index must be one line")
			}
			return until(ctx, func() error { return o.run(ctx, env, args[0], args[1:]) })
		},
	}
}

func (o *indexOptions) run(ctx context.Context, env *Env, table string, words []string) error {
	switch {
	case len(words) == 0:
		indexes, err := readIndexes(env, table)
		if err != nil {
			return err
		}
		return printIndexes(env, indexes...)
	case o.drop:
		return env.tellTable(table, "drop-index "+words[0], tableTimeout)
	case len(words) > 1:
		if err := env.tellTable(table, "index "+strings.Join(words, " "), tableTimeout); err != nil {
			return err
		}
	}
	ix, err := o.await(ctx, env, table, words[0])
	if err != nil {
		return err
	}
	if ix.Error != "" {
		return fmt.Errorf("the index %s of %s could not be built: %s", ix.Name, table, ix.Error)
	}
	return printIndexes(env, ix)
}

// await shows the progress of an index until its build has ended.
func (o *indexOptions) await(ctx context.Context, env *Env, table, name string) (dc.IndexStatus, error) {
	defer env.showLine("")
	for {
		indexes, err := readIndexes(env, table)
		if err != nil {
			return dc.IndexStatus{}, err
		}
		i := slices.IndexFunc(indexes, func(ix dc.IndexStatus) bool { return ix.Name == name })
		if i < 0 {
			return dc.IndexStatus{}, fmt.Errorf("%s has no index %q; `dcctl kv index %[1]s` lists them", table, name)
		}
		ix := indexes[i]
		if ix.State != "building" || o.noWait {
			return ix, nil
		}
		env.showLine(fmt.Sprintf("building %s: %d%%, %d rows", name, ix.Progress, ix.Rows))
		if !retry.Sleep(ctx, lookEvery) {
			return ix, ctx.Err()
		}
	}
}

func readIndexes(env *Env, table string) ([]dc.IndexStatus, error) {
	path, err := env.inTree(filepath.Join("kv", table, ".dc/stat"))
	if err != nil {
		return nil, err
	}
	var stat struct{ Indexes []dc.IndexStatus }
	err = readStatus(path, &stat)
	return stat.Indexes, err
}

func printIndexes(env *Env, indexes ...dc.IndexStatus) error {
	if env.JSON {
		for _, ix := range indexes {
			if err := json.NewEncoder(env.Stdout).Encode(ix); err != nil {
				return err
			}
		}
		return nil
	}
	t := &table{columns: []string{"name", "state", "progress", "rows", "skipped", "lag", "definition"}}
	for _, ix := range indexes {
		t.rows = append(t.rows, []string{
			ix.Name, ix.State, fmt.Sprint(ix.Progress, "%"), fmt.Sprint(ix.Rows), fmt.Sprint(ix.Skipped),
			fmt.Sprintf("%.1fs", ix.LagSeconds), ix.Definition,
		})
	}
	return t.print(env.Stdout, false)
}

// indexWords are the words that flags add to a scan of an index. An empty value counts as given.
type indexWords []string

func (w *indexWords) addFlags(fs *flag.FlagSet) {
	for name, usage := range map[string]string{
		"index":       "scan the JSON index with this `name`; --from and --to are then values of its field",
		"value":       "with --index, print only the rows whose field has this `value`",
		"after-value": "with --index, start after this `value`, or with --after, after that row of it",
	} {
		fs.Func(name, usage, func(value string) error {
			*w = append(*w, fmt.Sprintf("%s=%q", name, value))
			return nil
		})
	}
}

func kvSearch() *Command {
	return &Command{
		Noun: "kv", Verb: "search", Args: "TABLE INDEX QUERY...", Short: "search a table's text index",
		Long: "Prints the key and the score of each matching row that you may read, best first. A query has words, " +
			`"phrases", prefix*, AND, OR, NOT and parentheses; put it in single quotes for the shell. ` +
			"Create the index with dcctl kv index.\n" +
			"With plain tools: exec 3<>/dc/kv/TABLE/.dc/search; echo 'index=INDEX limit=10 QUERY' >&3; cat <&3",
		Example: "dcctl kv search users bio compiler\n" +
			`dcctl kv search users bio --limit 3 --json '"analytical engine" OR comput*'`,
		Flags: func(fs *flag.FlagSet) any { return fs.Int("limit", 10, "print at most this many `rows`") },
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			limit, format := *opts.(*int), "tsv"
			switch {
			case len(args) < 3:
				return usagef("kv search needs a table, an index and a query")
			case limit < 1:
				return usagef("--limit must be at least 1")
			case env.JSON:
				format = "json"
			}
			path, err := env.inTree(filepath.Join("kv", args[0], ".dc/search"))
			if err != nil {
				return err
			}
			query := strings.Join(args[2:], " ")
			request := fmt.Sprintf("index=%q limit=%d format=%s -- %s\n", args[1], limit, format, query)
			return until(ctx, func() error { return call(env, path, strings.NewReader(request)) })
		},
	}
}
