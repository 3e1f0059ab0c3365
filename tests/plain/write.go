package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
)

const (
	// The document is metrics/notify, with comments only. A change of the policy takes a second, so it only refuses.
	documentText = "# the first line\n# the second line\n# the third line\n"
	oldPolicy    = "deny group:all read /dc/kv/plain-old\n"
	badPolicy    = "deny group:all read /dc/kv/plain-new\ndeny group:all wirte /dc/kv/plain-new\n"
	noFile       = "no file"
	keyedMessage = `{"k": "a"}` + "\n"
)

// A target is a kind of file that takes writes.
type target struct {
	kind      string
	good, bad string // what it accepts, and what it refuses
	effect    string // the state after good; if empty, what a regular file would hold
	// reset gives the file its first state, and returns how to see the state.
	reset func(s *setup) (path string, state func() string)
}

var targets = []target{
	{"row", smallText, "", "", resetValue(makeRow)},
	{"row-large", largeText, "", "", resetValue(makeRow)},
	{"lock", smallText, lines(400), "", resetValue(makeLockFile)},
	{"ctl", "range-load 123456\n", "range-load 12345x\n", "123456", func(s *setup) (string, func() string) {
		path := s.write(s.dir("kv")+"/.dc/ctl", "range-load 2500\n")
		return path, func() string { return s.field(path, "range-load") }
	}},
	{"setting", "0 123\n", "0 12x\n", "123\n", func(s *setup) (string, func() string) {
		if s.read(s.dir("topics")+"/log") == "" {
			makeLog(s, strings.Repeat("m\n", 200))
		}
		path := s.write(s.mkdir(s.dir("topics")+"/groups/g")+"/offset", "7\n")
		return path, func() string { return s.read(path) }
	}},
	{"document", documentText, documentText + "no receiver\n", "", func(s *setup) (string, func() string) {
		path := makeDocument(s, "# old\n")
		return path, func() string { return s.read(path) }
	}},
	{"policy", "", badPolicy, "", func(s *setup) (string, func() string) {
		const path = "auth/policy"
		if s.read(path) != oldPolicy {
			s.write(path, oldPolicy)
		}
		return path, func() string { return s.read(path) }
	}},
	{"txn", `{"do": [{"add": "value"}]}` + "\n", `{"do": [{"dad": "value"}]}` + "\n", "42", resetRowOf("txn")},
	{"load", "value\tforty two\n", "value without a tab\n", "forty two", resetRowOf("load")},
	{"log", smallText, "", smallText, resetLog("unterminated publish\n")},
	{"log-hold", keyedMessage, `{"no": "key"}` + "\n", keyedMessage, resetLog("unterminated hold\nkey json:.k\n")},
}

func resetValue(makeValue func(*setup, string) string) func(*setup) (string, func() string) {
	return func(s *setup) (string, func() string) {
		path := makeValue(s, strings.Repeat("old\n", 20))
		return path, func() string {
			if _, err := os.Stat(s.abs(path)); errors.Is(err, os.ErrNotExist) {
				return noFile
			}
			return s.read(path)
		}
	}
}

func resetRowOf(name string) func(*setup) (string, func() string) {
	return func(s *setup) (string, func() string) {
		row := makeRow(s, "41")
		return s.dir("kv") + "/.dc/" + name, func() string { return strings.TrimSpace(s.read(row)) }
	}
}

func resetLog(settings string) func(*setup) (string, func() string) {
	return func(s *setup) (string, func() string) {
		path := s.dir("topics") + "/log"
		before := s.read(path)
		if before == "" {
			s.write(s.dir("topics")+"/.dc/ctl", settings)
		}
		return path, func() string { return strings.TrimPrefix(s.read(path), before) }
	}
}

// input returns the text for a variant, or "" if the target has none. A bare one lacks the final newline.
func (k target) input(variant string) string {
	text := k.good
	if strings.HasPrefix(variant, "bad") {
		text = k.bad
	}
	switch {
	case !strings.HasSuffix(variant, "bare"):
		return text
	case len(text) > maxSlowBytes:
		return ""
	}
	return strings.TrimSuffix(text, "\n")
}

func (t *table) writeGroups() (groups []group) {
	for _, k := range targets {
		var cells []cell
		for _, variant := range []string{"good", "good-bare", "bad", "bad-bare"} {
			if text := k.input(variant); len(text) > maxSlowBytes {
				cells = append(cells, t.cross("write", k.kind, variant, writes, slow)...)
			} else if text != "" {
				cells = append(cells, t.cross("write", k.kind, variant, writes, 0)...)
			}
		}
		groups = append(groups, group{cells, func(s *setup) func(cell) result {
			return func(c cell) result { return t.write(s, c, k) }
		}})
	}
	return groups
}

func (t *table) write(s *setup, c cell, k target) result {
	path, state := k.reset(s)
	old, text, bad := state(), k.input(c.variant), strings.HasPrefix(c.variant, "bad")
	src := s.write(t.localPath(), text)
	defer os.Remove(src)
	want := k.effect
	if want == "" && !bad {
		want = t.reference(s, referenceKey{"write", c.way.name, old + text}, func(path string) (string, error) {
			err := t.perform(context.Background(), c.way, call{src: src, dst: s.write(path, old)})
			return s.read(path), err
		})
	}
	err := t.perform(context.Background(), c.way, call{src: src, dst: s.abs(path)})
	got := state()
	switch {
	case k.kind == "document" && got == want+"\n" && c.variant == "good-bare": // a document may complete its last line
		got = want
	case got == noFile && bad && c.way.traits&removes != 0:
		got = old
	}
	return compareWrite(old, got, want, bad, err)
}

// compareWrite judges the state after a write. Bad input must give an error, and an error must change nothing.
func compareWrite(old, got, want string, bad bool, err error) result {
	switch {
	case errors.Is(err, errHung):
		return result{wrong, "hangs"}
	case err != nil && got != old:
		return result{wrong, fmt.Sprintf("changes %s to %s, and fails: %v", brief(old), brief(got), err)}
	case bad && err == nil && got == old:
		return result{silent, "reports no error"}
	case bad && err == nil:
		return result{wrong, fmt.Sprintf("reports no error, and leaves %s of %s", brief(got), brief(old))}
	case bad:
		return result{}
	}
	return compare(got, err, want)
}
