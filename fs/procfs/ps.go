package procfs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sort"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
	"missingos/srv/proc"
)

const (
	controlKey = rootKey + "/.dc"
	// maxQueryBytes bounds a request to .dc/query, and with it the work that its expression makes for each node.
	maxQueryBytes = 4096
	queryUsage    = "# write a line such as: node=n2 job=web user=ada grep=REGEXP tasks format=text|json\n"
)

// control is the directory .dc.
func control(c Cluster) synth.Dir {
	listing := func(name string, q query) synth.Named {
		start := func(ctx context.Context) synth.Source { return q.run(ctx, c) }
		return synth.Named{Name: name, Node: synth.Listing(controlKey+"/"+name, start)}
	}
	clone := synth.Clone(controlKey+"/query", synth.CloneSpec{
		AsOpener: true, Question: true, Repeatable: true, Usage: queryUsage, Max: maxQueryBytes,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseQuery(request, c.HasNode)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			q, err := parseQuery(request, c.HasNode)
			if err != nil {
				return nil, err
			}
			return q.run(ctx, c), nil
		},
	})
	return synth.Static(controlKey,
		listing("ps", query{}), listing("ps.json", query{format: "json"}), synth.Named{Name: "query", Node: clone})
}

type query struct {
	proc.Filter
	format string
}

func parseQuery(request []byte, hasNode func(string) bool) (q query, err error) {
	words, err := strict.Words(request)
	if err != nil {
		return q, dc.Wrap(err, "proc.query", "")
	}
	options := []strict.Option{
		strict.Value("node", "NAME", func(name string) error {
			if q.Node = name; !hasNode(name) {
				return dc.Errorf(dc.Invalid, "", "", "the cluster has no such node")
			}
			return nil
		}),
		strict.String("job", "NAME", &q.Job),
		strict.String("user", "NAME|UID", &q.User),
		strict.Value("grep", "REGEXP", func(expression string) error {
			q.Grep = expression
			_, err := q.Compile()
			return err
		}),
		strict.Flag("tasks", &q.Tasks),
		strict.Choice("format", &q.format, "text", "json"),
	}
	if strict.Apply(words, options...) == nil {
		return q, nil
	}
	// The first prefix that fails ends with the wrong word.
	wrong := sort.Search(len(words), func(i int) bool { return strict.Apply(words[:i+1], options...) != nil })
	return query{}, dc.Wrap(strict.Apply(words[:wrong+1], options...), "proc.query", fmt.Sprintf("word %d", wrong+1))
}

// run returns the listing. It is made as it is read, so it holds the processes of only a few nodes at a time.
func (q query) run(ctx context.Context, l proc.Lister) synth.Source {
	return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
		if q.format != "json" {
			if err := emit([]byte(proc.Header)); err != nil {
				return err
			}
		}
		missing, err := l.List(ctx, q.Filter, func(list []proc.Process) error { return emit(q.lines(list)) })
		if err != nil || len(missing) == 0 {
			return dc.Wrap(err, "proc.query", "")
		}
		return emit([]byte(proc.MissingPrefix + strings.Join(missing, " ") + "\n"))
	})
}

func (q query) lines(list []proc.Process) []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	for i := range list {
		if q.format == "json" {
			_ = encoder.Encode(&list[i]) // every Process has a JSON form
		} else {
			b.Write(list[i].AppendLine(b.AvailableBuffer()))
		}
	}
	return b.Bytes()
}
