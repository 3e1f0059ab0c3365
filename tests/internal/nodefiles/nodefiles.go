// Package nodefiles checks that the manual says of every file in a node's directory what a restore does with it.
//
// The declarations are the table "The data directory" in docs/installing.md. Each path there is a pattern of
// [path.Match], and one that ends with a slash covers all below it. A pattern without a slash that begins with * or a
// dot is that of a temporary file, and applies in every directory.
package nodefiles

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const (
	manual  = "docs/installing.md"
	heading = "## The data directory"
	filler  = "filler" // with which tests fill a node's drive
)

var (
	packageDir, _ = os.Getwd()
	code          = regexp.MustCompile("`([^`]+)`")
	fate          = regexp.MustCompile(`^(Restored|Rebuilt|Dropped: \S)`)
)

// Check fails the test for each undeclared file in the nodes' directories that match a glob. It passes over other
// directories. The daemons may be running, and it enters no mount.
func Check(t testing.TB, glob string) {
	t.Helper()
	patterns, err := declared()
	if err != nil {
		t.Error(err)
		return
	}
	dirs, _ := filepath.Glob(glob)
	for _, dir := range dirs {
		if !isNode(dir) {
			continue
		}
		for _, name := range undeclared(patterns, dir, "") {
			t.Errorf("%s has %s; say in %s what that is, and what a restore does with it", dir, name, manual)
		}
	}
}

// isNode looks only into directories that are named like those of `dcctl local`, since others may be mounts.
func isNode(dir string) bool {
	if ok, _ := path.Match("n[0-9]*", filepath.Base(dir)); !ok {
		return false
	}
	_, err := os.Stat(filepath.Join(dir, "node.json"))
	return err == nil
}

func undeclared(patterns []string, top, below string) (names []string) {
	entries, _ := os.ReadDir(filepath.Join(top, below)) // a test may have damaged or removed it
	for _, e := range entries {
		name := path.Join(below, e.Name())
		switch {
		case name == filler:
		case slices.ContainsFunc(patterns, func(p string) bool { return covers(p, name) }):
		case slices.ContainsFunc(patterns, func(p string) bool { return strings.HasPrefix(p, name+"/") }):
			names = append(names, undeclared(patterns, top, name)...)
		default:
			names = append(names, name)
		}
	}
	return names
}

func covers(pattern, name string) bool {
	if pattern[0] == '*' || pattern[0] == '.' {
		name = path.Base(name)
	}
	ok, _ := path.Match(strings.TrimSuffix(pattern, "/"), name)
	return ok
}

var declared = sync.OnceValues(func() ([]string, error) {
	for dir := packageDir; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if text, err := os.ReadFile(filepath.Join(dir, manual)); err == nil {
			return parse(string(text))
		}
	}
	return nil, errors.New(manual + " is not found")
})

func parse(page string) (patterns []string, _ error) {
	_, section, _ := strings.Cut(page, heading)
	section, _, _ = strings.Cut(section, "\n## ")
	for line := range strings.Lines(section) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cells := strings.Split(line, "|")
		if len(cells) != 5 || !fate.MatchString(strings.TrimSpace(cells[3])) {
			return nil, fmt.Errorf("%s: this row must end with Restored, Rebuilt or Dropped: REASON: %s", manual, line)
		}
		for _, m := range code.FindAllStringSubmatch(cells[1], -1) {
			if slices.Contains(patterns, m[1]) {
				return nil, fmt.Errorf("%s: %s is declared twice", manual, m[1])
			}
			patterns = append(patterns, m[1])
		}
	}
	if len(patterns) == 0 {
		return nil, fmt.Errorf("%s has no table under %q", manual, heading)
	}
	return patterns, nil
}
