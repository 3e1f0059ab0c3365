package kvfs

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// An indexStore is a Store whose tables can have indexes.
type indexStore interface {
	Store
	CreateIndex(ctx context.Context, t client.Descriptor, ix client.KVIndex) error
	DropIndex(ctx context.Context, t client.Descriptor, name string) error
	JSONIndexes(ctx context.Context, t client.Descriptor) ([]string, error)
	Search(ctx context.Context, t client.Descriptor, s client.KVSearch) ([]client.KVHit, error)
}

var _ indexStore = (*client.KV)(nil)

// indexFiles returns the entries that indexes add to the control directory with the given key.
func indexFiles(key string, store Store, open *openRows, t client.Descriptor) []synth.Named {
	s, ok := store.(indexStore)
	if !ok {
		return nil
	}
	return []synth.Named{
		{Name: "index", Node: indexesDir{indexView{key + "//index/", s, open, t}}}, // no row has an empty segment
		{Name: "search", Node: synth.Clone(key+"/search", searchSpec(s, t))},
	}
}

// indexCommands returns the commands of ctl that create and drop indexes.
func indexCommands(store Store, t client.Descriptor) []synth.Command {
	s, ok := store.(indexStore)
	if !ok {
		return nil
	}
	create := func(ctx context.Context, args []string) error {
		ix, err := parseIndex(args)
		if err = cmp.Or(err, ownerOnly(ctx, s, "kv.index", t)); err != nil {
			return err
		}
		return s.CreateIndex(ctx, t, ix)
	}
	drop := func(ctx context.Context, args []string) error {
		if len(args) != 1 {
			return dc.Errorf(dc.Invalid, "", "", "expected the name of one index")
		}
		if err := ownerOnly(ctx, s, "kv.drop-index", t); err != nil {
			return err
		}
		return s.DropIndex(ctx, t, args[0])
	}
	const usage = "NAME json:.FIELD [unique], or index NAME text[:.FIELD] [stem[=LANGUAGE]]"
	return []synth.Command{
		{Name: "index", Usage: usage, Quoted: true, Do: create},
		{Name: "drop-index", Usage: "NAME", Do: drop},
	}
}

// parseIndex reads the arguments of the command index. The service checks the name, the field and the language.
func parseIndex(args []string) (client.KVIndex, error) {
	if len(args) < 2 {
		return client.KVIndex{}, dc.Errorf(dc.Invalid, "", "", "expected a name and what to index")
	}
	kind, field, _ := strings.Cut(args[1], ":")
	ix := client.KVIndex{Name: args[0], Text: kind == "text", Field: field}
	if args[1] != "text" && (field == "" || kind != "json" && kind != "text") {
		return ix, dc.Errorf(dc.Invalid, "", "", "%.64q is none of json:.FIELD, text and text:.FIELD", args[1])
	}
	option := strict.Flag("unique", &ix.Unique)
	if ix.Text {
		option = strict.String("stem", "LANGUAGE", &ix.Language)
	}
	var words []string
	for _, word := range args[2:] {
		switch {
		case ix.Text && word == "stem":
			word = "stem=english"
		case ix.Text && word == "stem=":
			return ix, dc.Errorf(dc.Invalid, "", "", "stem= needs a language, such as stem=english")
		}
		words = append(words, word)
	}
	err := strict.Apply(words, option)
	return ix, err
}

// definition returns the words that follow an index's name in ctl.
func definition(ix client.KVIndex) string {
	text := "json"
	if ix.Text {
		text = "text"
	}
	if ix.Field != "" {
		text += ":" + ix.Field
	}
	if ix.Unique {
		text += " unique"
	}
	if ix.Language != "" {
		text += " stem=" + ix.Language
	}
	return text
}

// appendIndexes adds the lines of ctl that define the indexes.
func appendIndexes(b []byte, st client.KVStat) []byte {
	for _, ix := range st.Indexes {
		b = fmt.Appendf(b, "index %s %s\n", ix.Name, definition(ix.KVIndex))
	}
	return b
}

func indexState(ix client.KVIndexStat) string {
	switch {
	case ix.Failure != "":
		return "failed"
	case ix.Building:
		return "building"
	}
	return "ready"
}

// indexLines returns one line of stat for each index.
func indexLines(st client.KVStat) (lines []synth.Pair) {
	for _, ix := range st.Indexes {
		line := fmt.Sprintf("%s %s state=%s progress=%d%% rows=%d skipped=%d",
			ix.Name, definition(ix.KVIndex), indexState(ix), ix.Percent, ix.Rows, ix.Skipped)
		if ix.Text {
			line += fmt.Sprintf(" pending=%d lag=%s", ix.Pending, ix.Lag.Round(time.Millisecond))
		}
		if ix.Failure != "" {
			line += fmt.Sprintf(" error=%q", ix.Failure)
		}
		lines = append(lines, synth.Pair{Key: "index", Value: line})
	}
	return lines
}

// indexObjects returns the member of stat.json, which is an array however many indexes there are.
func indexObjects(st client.KVStat) []synth.Pair {
	objects := make([]dc.IndexStatus, len(st.Indexes))
	for i, ix := range st.Indexes {
		objects[i] = dc.IndexStatus{
			Name: ix.Name, Definition: definition(ix.KVIndex), State: indexState(ix), Progress: ix.Percent,
			Rows: ix.Rows, Skipped: ix.Skipped, Pending: ix.Pending, LagSeconds: ix.Lag.Seconds(), Error: ix.Failure,
		}
	}
	return []synth.Pair{{Key: "indexes", Value: objects}}
}
