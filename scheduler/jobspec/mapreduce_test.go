package jobspec

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
)

const wordCount = `name: words   # a comment
type: mapreduce
input: [/dc/data/books]
map: tr -cs A-Za-z '\n'
reduce: uniq -c
reducers: 4
output: /dc/data/counts
`

func TestAMapReduceSpecGetsItsOwnDefaults(t *testing.T) {
	const want = `name: words
type: mapreduce
count: 1
cpu: 0.5
memory: 256M
retries: 2
input: [/dc/data/books]
priority: 50
map: ["tr -cs A-Za-z '\\n'"]
reduce: ["uniq -c"]
reducers: 4
output: /dc/data/counts
`
	for _, text := range []string{wordCount, "\ufeff" + strings.ReplaceAll(wordCount, "\n", "\r\n"), want} {
		if diff := cmp.Diff(string(read(t, text).Text), want); diff != "" {
			t.Error(diff)
		}
	}
	if s := read(t, wordCount+"retries: 0\nsplit: 1.5k").Spec; s.Retries != 0 || s.MapReduce.SplitBytes != 1536 {
		t.Errorf("got %d retries and splits of %d bytes", s.Retries, s.MapReduce.SplitBytes)
	}
}

func TestBadMapReduceSpecsAreRefused(t *testing.T) {
	without := func(key string) string { return strings.Replace(wordCount, "\n"+key+":", "\n#", 1) }
	for text, want := range map[string]string{
		without("type"):                             "map needs type: mapreduce",
		without("input"):                            "needs input",
		without("map") + "map: ' '":                 "needs a command in map",
		without("reduce"):                           "needs a command in reduce",
		without("output"):                           "needs an output",
		without("output") + "output: /tmp/x":        "is not in /dc/data",
		without("reducers") + "reducers: 0":         "at least one reducer",
		without("reducers") + "reducers: 1001":      "between 0 and 1000",
		wordCount + "combine: ''":                   "needs commands in combine",
		wordCount + "split: 64":                     "from 1K to 1T",
		wordCount + "count: 3":                      "cannot have count",
		wordCount + "command: x":                    "cannot have command",
		wordCount + "memory: 32M":                   "at least 64M",
		wordCount + "schedule: '@daily'":            "other types cannot have one",
		wordCount + "mounts: {/dc/data/counts: rw}": "needs an rw mount",
	} {
		if _, err := Read([]byte(text), nil); !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %q", text, err, want)
		}
	}
}

func TestMapReduceWaitsForTheUpgrade(t *testing.T) {
	_, err := Read([]byte(wordCount), func() error { return dc.Errorf(dc.Unsupported, "", "", "not finalized") })
	if !errors.Is(err, dc.Unsupported) || !strings.Contains(err.Error(), "type=mapreduce") {
		t.Errorf("got %v", err)
	}
}

func FuzzSplitSize(f *testing.F) {
	f.Add("64M")
	f.Add("1e4")
	f.Fuzz(func(t *testing.T, v string) {
		if n, err := parseSplit(v); err == nil {
			if again, err := parseSplit(units.FormatSize(n)); again != n {
				t.Errorf("%d became %d, %v", n, again, err)
			}
		}
	})
}
