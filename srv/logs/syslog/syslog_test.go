package syslog

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"missingos/srv/logs"
)

func TestParseKeepsTheText(t *testing.T) {
	var p Parser
	for message, want := range map[string]string{
		"<11>Oct  1 22:14:15 box su[7]: failed\n":           "error box su[7]: failed",
		"<14>Oct 11 22:14:15 app: no host: here\x00":        "info app: no host: here",
		"<12>2030-01-02T03:04:05.678+02:00 box app: a  b":   "warn box app: a  b",
		"<15>no time stamp":                                 "debug no time stamp",
		"no priority":                                       "notice no priority",
		"<192>too high":                                     "notice <192>too high",
		"<+1>signed":                                        "notice <+1>signed",
		"<0>1 - - - - - -":                                  "emerg ",
		"<13>1 2030-01-02T03:04:05Z box app 7 - - a\nb\xff": "notice box app[7]: a\nb\xff",
		"<13>1 no such header":                              "notice 1 no such header",

		`<10>1 - box app - ID9 [timeQuality tzKnown="1"][x@1 b="\"" a="1"] ` + "\ufeffhi": `crit box app: ID9 ` +
			`[x@1 a="1" b="\""] hi`,
		`<14>1 - - - - - [origin ip="b" x="\]\\" ip="a"][a] [not="data"]`: `info [a] ` +
			`[origin ip="b" ip="a" x="]\\"] [not="data"]`,
	} {
		level, text := p.Parse([]byte(message))
		if got := fmt.Sprintf("%s %s", level, text); got != want {
			t.Errorf("%q: got %q, want %q", message, got, want)
		}
	}
}

// split feeds a stream to a framer, step bytes at a time.
func split(stream string, step int) (messages []string) {
	var f framer
	var data []byte
	for piece := range slices.Chunk([]byte(stream+"$"), step) {
		data = append(data, piece...)
		stream = stream[min(len(stream), len(piece)):]
		atEOF := stream == "" && data[len(data)-1] == '$'
		if atEOF {
			data = data[:len(data)-1]
		}
		for used := 1; used > 0 && len(data) > 0; data = data[used:] {
			var message []byte
			if message, used = f.next(data, atEOF); len(message) > 0 {
				messages = append(messages, string(message))
			}
		}
	}
	return messages
}

func TestBothFramingsInOneStream(t *testing.T) {
	long := "<1>" + strings.Repeat("x", logs.MaxLineBytes-3)
	stream := "<1>a\n6 <1>b\nc\n12 apples\n" + long + "5 <1>\n" + fmt.Sprint(len(long)+2, " ", long, "yz") + "<1>end"
	want := []string{"<1>a", "<1>b\nc", "12 apples", long, "5 <1>", long, "yz", "<1>end"}
	for _, step := range []int{1, 7, 1 << 20} {
		if got := split(stream, step); !slices.Equal(got, want) {
			t.Errorf("in steps of %d: got %.12q", step, got)
		}
	}
}

func TestNULEndsAMessageThatIsNotCounted(t *testing.T) {
	var f framer
	if message, used := f.next([]byte("<1>a\x00<2>"), false); string(message) != "<1>a" || used != 5 {
		t.Errorf("got %q and %d bytes", message, used)
	}
	if got, want := split("<1>a\n\x005 <1>\x00b", 1), []string{"<1>a", "<1>\x00b"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzStream(f *testing.F) {
	f.Add("9 <1>1 - - <13>Oct  1 22:14:15 a\n<1>1 - - - - - [a b=\"\\]\"] c", 3)
	f.Fuzz(func(t *testing.T, stream string, step int) {
		stream = strings.ReplaceAll(stream, "$", "")
		whole := split(stream, len(stream)+1)
		if got := split(stream, 1+step&15); !slices.Equal(got, whole) {
			t.Fatalf("got %q in pieces and %q at once", got, whole)
		}
		var p Parser
		for _, message := range whole {
			if level, _ := p.Parse([]byte(message)); level > logs.Emerg {
				t.Fatalf("%q has level %d", message, level)
			}
		}
	})
}
