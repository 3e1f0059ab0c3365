package logs

import (
	"errors"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

var noon = time.Date(2030, 5, 6, 12, 0, 0, 0, time.UTC)

func TestQueryTakesAllItsWords(t *testing.T) {
	const request = `since=10m until=2030-05-06T11:59:00Z job=web node=n2 user=root level=WARNING grep="a b|c"
		limit=5 last=7 follow format=json job=web`
	got, err := ParseQuery([]byte(request), noon)
	want := Query{Last: 7, Limit: 5, Follow: true, JSON: true, Filter: Filter{
		Since: noon.Add(-10 * time.Minute), Until: noon.Add(-time.Minute), Job: "web", Node: "n2",
		UID: new(uint32(0)), Level: Warn, Grep: "a b|c",
	}}
	if diff := cmp.Diff(got, want); err != nil || diff != "" {
		t.Fatal(err, diff)
	}
}

func TestBadQueryIsInvalidAndNamesThePosition(t *testing.T) {
	for request, want := range map[string]string{
		"job=web colour=red":  "word 2: unknown word",
		"since=yesterday":     "word 1: since=",
		"since=-5m":           "word 1: since=",
		"job=a node=b job=c":  "word 3: job is given twice",
		"job=":                "expected a name",
		"job=\xff":            "expected a name",
		"node=../x":           "expected a name",
		"level=loud":          "expected one of debug",
		"limit=0":             "positive",
		"last=100001":         "MaxLast",
		"user=no-such-person": "expected a uid",
		"follow grep=ab[c":    "at position 3 of the pattern",
		"grep=(.?.?.?){1000}": "MaxGrepSize",
		"format=xml":          "expected one of text, json",
	} {
		_, err := ParseQuery([]byte(request), noon)
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an invalid request with %q", request, err, want)
		}
	}
}

func TestRecordIsOneLine(t *testing.T) {
	message := AppendEscaped(nil, []byte("a\tb\r\n\x00\x1b[2J\xff\u0085\u2028\x7f é\\ \ufffd"))
	r := Record{Time: noon, Node: "n1", Source: "dcd", Level: Warn, Message: string(message)}
	want := "2030-05-06T12:00:00.000000Z n1 dcd warn a\tb" + `\r\n\x00\x1b[2J\xff\u0085\u2028\x7f é\ ` + "\ufffd\n"
	if got := string(r.AppendText(nil)); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func FuzzAppendEscaped(f *testing.F) {
	f.Add([]byte("a\n\xc2\x9b\xe2\x80"))
	f.Fuzz(func(t *testing.T, text []byte) {
		got := string(AppendEscaped(nil, text))
		control := func(r rune) bool { return r != '\t' && unicode.IsControl(r) }
		if !utf8.ValidString(got) || strings.ContainsFunc(got, control) {
			t.Fatalf("%q became %q", text, got)
		}
		if again := string(AppendEscaped(nil, []byte(got))); again != got {
			t.Fatalf("%q became %q when escaped again", got, again)
		}
	})
}

func FuzzParseQuery(f *testing.F) {
	f.Add([]byte(`since=7d grep="(a|b" last=3 follow`))
	f.Fuzz(func(t *testing.T, request []byte) {
		if _, err := ParseQuery(request, noon); err != nil && !errors.Is(err, dc.Invalid) {
			t.Fatalf("%q: got %v, want an invalid request", request, err)
		}
	})
}

func TestSpellingsOfAnAge(t *testing.T) {
	now := time.Unix(1e9, 0)
	for word, want := range map[string]time.Duration{
		"10m": 10 * time.Minute, "7d": 168 * time.Hour, "1d12h": 36 * time.Hour, "2w": 336 * time.Hour,
		"10": 0, "-1d": 0,
	} {
		q, err := ParseQuery([]byte("since="+word), now)
		if (err != nil) != (want == 0) || err == nil && now.Sub(q.Since) != want {
			t.Errorf("%q: got %v, %v, want %v ago", word, q.Since, err, want)
		}
	}
}
