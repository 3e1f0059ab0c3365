package ctl

import (
	"bufio"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc/strict"
)

// convertCSV returns the rows of CSV as "LINE KEY=VALUE", and then the lines that were left out.
func convertCSV(t *testing.T, text string, o csvOptions, keepGoing bool) (rows []string, _ error) {
	t.Helper()
	if err := o.check(); err != nil {
		return nil, err
	}
	c, err := newCSVRows(bufio.NewReaderSize(strict.NewReader(strings.NewReader(text)), sampleBytes), o, keepGoing)
	if err != nil {
		return nil, err
	}
	converted, err := io.ReadAll(c)
	for i, line := range strings.Split(string(converted), "\n") {
		var row struct{ Key, Value string }
		if line == "" {
			continue
		}
		if err := json.Unmarshal([]byte(line), &row); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		rows = append(rows, fmt.Sprintf("%d %s=%s", i+1, row.Key, row.Value))
	}
	return append(rows, c.rejected...), err
}

func TestCSVBecomesRows(t *testing.T) {
	header := csvOptions{header: true}
	for _, tt := range []struct {
		name, text string
		options    csvOptions
		want       []string
	}{
		{"two columns", "a,1\nb,", csvOptions{}, []string{"1 a=1", "2 b="}},
		{"more columns", "a,1,x\n", csvOptions{key: "3"}, []string{`1 x=["a","1","x"]`}},
		{"header", "id, city\na,<P>\n", header, []string{`2 a={"id":"a","city":"<P>"}`}},
		{"key and value", "Value,key\n1,a\n", csvOptions{key: "KEY"}, []string{"2 a=1"}},
		{"one column as the value", "x,y,z\na,b,c\n", csvOptions{key: "y", value: "3"}, []string{"2 b=c"}},
		{"Windows", "\uFEFF\r\na;1\r\n;\r\nb;2\r\r\n", csvOptions{}, []string{"2 a=1", "4 b=2"}},
		{"only CR", "a,1\rb,2\r", csvOptions{}, []string{"1 a=1", "2 b=2"}},
		{"quotes", "a,\"1;\"\"x\"\"\r\ny\"\r\nb,2\r\n", csvOptions{}, []string{"1 a=1;\"x\"\ny", "3 b=2"}},
		{
			"quotes inside cells", "a,27\" monitor\nb,\"x, \"\"y\"\"\"\nc,5'3\"\n",
			csvOptions{},
			[]string{`1 a=27" monitor`, `2 b=x, "y"`, `3 c=5'3"`},
		},
		{"quotes inside cells, with semicolons", "a;2\" pipe\nb;3\"\n", csvOptions{}, []string{`1 a=2" pipe`, `2 b=3"`}},
		{"a quoted comma", "a;\"x,y\"\nb;\"z,w\"\n", csvOptions{}, []string{"1 a=x,y", "2 b=z,w"}},
		{"decimal commas", "key;value\na;1,5\n", header, []string{"2 a=1,5"}},
		{"sep line", "sep=|\r\na|1,5\r\n", csvOptions{}, []string{"2 a=1,5"}},
		{"typed with spaces", "a, \"1,2\"\nb, 3\n", csvOptions{}, []string{"1 a=1,2", "2 b=3"}},
		{"spaces as data", "a, 1\nb,2\n", csvOptions{}, []string{"1 a= 1", "2 b=2"}},
		{"tabs", "key\tvalue\na\t1\n", header, []string{"2 a=1"}},
		{"a given delimiter", "a;1,5\n", csvOptions{delimiter: ";"}, []string{"1 a=1,5"}},
		{"unnamed columns", ",n,\n0,1,\n", header, []string{`2 0={"":"0","n":"1"}`}},
	} {
		got, err := convertCSV(t, tt.text, tt.options, false)
		if diff := cmp.Diff(got, tt.want); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", tt.name, err, diff)
		}
	}
}

func TestBadCSVNamesTheLine(t *testing.T) {
	header := csvOptions{header: true}
	for _, tt := range []struct {
		text    string
		options csvOptions
		want    string
	}{
		{"a;1,5\nb;2,5\n", csvOptions{}, "choose one with --delimiter"},
		{"Report\na,1\n", csvOptions{}, `line 1: "Report" is one column`},
		{"Report,\nid,n\n", header, "line 2 (all before are loaded): column 2 has no name"},
		{"id,id\n", header, `line 1: duplicate column "id"`},
		{"id,n\n", csvOptions{key: "name"}, `--key name: no such column; the header has ["id" "n"]`},
		{"a,1\n", csvOptions{key: "0"}, "the columns are 1 to 2"},
		{"a,1\n\nb\n", csvOptions{}, "line 3 (all before are loaded): expected 2 columns as in the first row, found 1"},
		{"a,1\nb,2,3\n", csvOptions{}, "line 2 (all before are loaded): expected 2 columns"},
		{"a,1\n,2\n", csvOptions{}, "line 2 (all before are loaded): the key (column 1) is empty"},
		{"a,1\nb,caf\xe9\n", csvOptions{}, "line 2 (all before are loaded): column 2 is not UTF-8"},
		{"a,1\nb,\"2\nc,3\n", csvOptions{}, "line 2 (all before are loaded): extraneous or missing \""},
		{"a,1\nb,\"" + strings.Repeat("x", strict.MaxLineBytes+sampleBytes), csvOptions{}, "is a quote not closed?"},
	} {
		if _, err := convertCSV(t, tt.text, tt.options, false); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%.40q: got %v, want %s", tt.text, err, tt.want)
		}
	}
}

func TestCSVKeepsGoingUntilAQuoteIsNotClosed(t *testing.T) {
	got, err := convertCSV(t, "a,1\nb\nc,3\nd,\"4\ne,5\n", csvOptions{}, true)
	if diff := cmp.Diff(got, []string{"1 a=1", "3 c=3", "line 2: expected 2 columns as in the first row, found 1\n"}); diff != "" {
		t.Error(diff)
	}
	if err == nil || !strings.HasPrefix(err.Error(), "line 4 ") {
		t.Errorf("got %v, want an error on line 4", err)
	}
}

func TestOnlyWhatCanBeNothingElseIsTakenForCSV(t *testing.T) {
	for _, tt := range []struct {
		text          string
		csvName, want bool
	}{
		{"a,1\n", false, true},
		{"\nsep=;\n", false, true},
		{"a,b\t1\n", false, false},
		{"a bad, first line\nk\tv\n", false, false},
		{"[\n1,\n2]", false, false},
		{"nonsense\n", false, false},
		{"a,\"1\t\n{\"\"\"\n", true, true},
		{`{"key":"a","value":"1"}`, true, false},
	} {
		text := bufio.NewReaderSize(iotest.OneByteReader(strings.NewReader(tt.text)), sampleBytes)
		if got := looksLikeCSV(text, tt.csvName); got != tt.want {
			t.Errorf("%q: got %t", tt.text, got)
		}
	}
}

func FuzzCSV(f *testing.F) {
	f.Add("a;\"1\n2\"\r\nb;3")
	f.Add("sep=,\rx,y\r1,2")
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = convertCSV(t, text, csvOptions{header: true}, true) // it checks that the output is JSON lines
		if !utf8.ValidString(text) || strings.ContainsAny(text, "\r\x00") {
			return
		}
		var file strings.Builder
		_ = csv.NewWriter(&file).WriteAll([][]string{{"key", text}})
		if got, err := convertCSV(t, file.String(), csvOptions{delimiter: ","}, false); !cmp.Equal(got, []string{"1 key=" + text}) {
			t.Fatalf("got %q, %v", got, err)
		}
	})
}

func TestPublishedLinesAsPeopleSaveThem(t *testing.T) {
	for input, want := range map[string]string{
		"\uFEFFa\r\n\r\nb":             "a||b|",
		"\xff\xfea\x00\r\x00\n\x00":    "a|",
		"\r\n{}\r\n \r\n{\"a\":1}\n\n": `{}|{"a":1}|`,
		"\n\n":                         "||",
		"\n{a\n":                       "|{a|",
	} {
		got := ""
		err := textLines(iotest.OneByteReader(strings.NewReader(input)), func(lines [][]byte) error {
			for _, line := range lines {
				got += string(line) + "|"
			}
			return nil
		})
		if err != nil || got != want {
			t.Errorf("%q: got %q, %v; want %q", input, got, err, want)
		}
	}
}
