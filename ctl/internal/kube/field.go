package kube

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

type shape int

const (
	absent shape = iota // also null
	scalar
	list
	mapping
)

// A field is a node of a manifest. One that the manifest lacks has the line of its parent.
type field struct {
	object *object
	parent *field
	name   string // the key, or [INDEX]
	line   int
	shape  shape
	value  string
	items  []*field

	repeated bool // a later item of the mapping has the same key
	entered  bool // its items are judged one by one
	taken    bool // it is converted or reported, with all its items
}

// A Remark is about one field of a manifest.
type Remark struct {
	File   string   `json:"file"`
	Line   int      `json:"line"`
	Object string   `json:"object"` // KIND/NAME
	Field  string   `json:"field"`  // empty for the whole object
	Text   string   `json:"text"`
	Jobs   []string `json:"jobs"` // that the object has a bearing on
}

func (r Remark) String() string {
	parts := slices.DeleteFunc([]string{r.Object, r.Field, r.Text}, func(part string) bool { return part == "" })
	return printable(fmt.Sprintf("%s:%d: %s", r.File, r.Line, strings.Join(parts, ": ")))
}

// printable keeps a manifest's text from ending a comment, or controlling a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, text)
}

// get descends through mappings. It never returns nil.
func (f *field) get(keys ...string) *field {
	for _, key := range keys {
		next := &field{object: f.object, parent: f, name: key, line: f.line}
		for _, item := range f.entries() {
			if item.name == key {
				next = item
			}
		}
		f = next
	}
	return f
}

func (f *field) entries() []*field { return f.enter(mapping, "a mapping") }
func (f *field) list() []*field    { return f.enter(list, "a list") }

func (f *field) enter(want shape, what string) []*field {
	f.object.budget.spend(visitCost + len(f.items))
	if f.shape == want {
		f.entered = true
		return f.items
	}
	if !f.empty() {
		f.leave("must be %s", what)
	}
	return nil
}

func (f *field) exists() bool { return f.shape != absent }

// empty tells whether the field says nothing, as many in the output of charts do.
func (f *field) empty() bool {
	return f.value == "" && !slices.ContainsFunc(f.items, func(item *field) bool { return !item.empty() })
}

func (f *field) take() { f.taken = true }

func (f *field) text() string {
	if f.shape == list || f.shape == mapping {
		f.leave("must be a single value")
	}
	f.take()
	return f.value
}

func (f *field) texts() (all []string) {
	for _, item := range f.list() {
		all = append(all, item.text())
	}
	return all
}

func (f *field) textMap() map[string]string {
	all := map[string]string{}
	for _, item := range f.entries() {
		all[item.name] = item.text()
	}
	return all
}

// number reads a whole number that is not negative. As in YAML 1.1, a leading 0 means octal.
func (f *field) number(otherwise int) int {
	if f.text() == "" {
		return otherwise
	}
	n, err := strconv.ParseInt(f.value, 0, 64)
	if err != nil || n < 0 || n > math.MaxInt32 {
		f.leave("must be a whole number from 0 to %d", math.MaxInt32)
		return otherwise
	}
	return int(n)
}

func (f *field) flag(otherwise bool) bool {
	switch strings.ToLower(f.text()) {
	case "true", "yes", "on", "y":
		return true
	case "false", "no", "off", "n":
		return false
	case "":
	default:
		f.leave("must be true or false")
	}
	return otherwise
}

// allow takes the field if it has one of the values that ask for what happens here anyway.
func (f *field) allow(why string, values ...string) {
	if v := f.text(); v != "" && !slices.Contains(values, v) {
		f.leave("%s", why)
	}
}

// forbid takes a flag that is off.
func (f *field) forbid(why string) {
	if f.flag(false) {
		f.leave("%s", why)
	}
}

// leave reports that the field is not carried over.
func (f *field) leave(format string, args ...any) {
	f.take()
	f.object.leftovers[f.remark(format, args...)] = true
}

// note tells the user of a difference, or of something to do, for a field that is carried over.
func (f *field) note(format string, args ...any) { f.object.notes[f.remark(format, args...)] = true }

type remark struct {
	line        int
	field, text string
}

func (f *field) remark(format string, args ...any) remark {
	return remark{f.line, f.path(true), fmt.Sprintf(format, args...)}
}

func (f *field) path(indexes bool) string {
	switch {
	case f.parent == nil:
		return ""
	case f.parent.shape != list:
		return strings.TrimPrefix(f.parent.path(indexes)+"."+f.name, ".")
	case indexes:
		return f.parent.path(indexes) + f.name
	}
	return f.parent.path(indexes)
}

// sweep reports all that nobody has read.
func (f *field) sweep() {
	switch {
	case f.taken || f.empty() || isMeaningless(f):
	case f.entered || f.name == "annotations" && f.shape == mapping || f.name == "metadata" && f.shape == mapping:
		for _, item := range f.items {
			item.sweep()
		}
	case f.repeated:
		f.leave("is given again below, and the last one counts")
	default:
		f.leave("has no counterpart here")
	}
}
