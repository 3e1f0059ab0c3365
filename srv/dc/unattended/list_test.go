package unattended

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const root = "../../.."

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// reporters returns the packages that report each kind, by the name of its constant.
func reporters(t *testing.T) map[string]map[string]bool {
	found, call := map[string]map[string]bool{}, regexp.MustCompile(`unattended\.(\w+)\.Report`)
	for _, top := range []string{"cmd", "consensus", "fs", "scheduler", "srv", "storage"} {
		err := filepath.WalkDir(filepath.Join(root, top), func(path string, _ fs.DirEntry, err error) error {
			dir := strings.TrimPrefix(filepath.Dir(path), root+"/")
			if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || dir == "srv/dc/unattended" {
				return err
			}
			for _, m := range call.FindAllStringSubmatch(read(t, path), -1) {
				if found[m[1]] == nil {
					found[m[1]] = map[string]bool{}
				}
				found[m[1]][dir] = true
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return found
}

// The manual lists the work of each alert, and the design page the packages that report it.
func TestTheListsInTheDocsAreThoseOfTheCode(t *testing.T) {
	_, manual, _ := strings.Cut(read(t, root+"/docs/monitoring.md"), "\n## Background work\n")
	manual, _, _ = strings.Cut(manual, "\n## ")
	listed := map[string]bool{}
	for _, m := range regexp.MustCompile("(?m)^\\| `([a-z0-9-]+)` \\|").FindAllStringSubmatch(manual, -1) {
		listed[m[1]] = true
	}
	design, reporters := read(t, root+"/docs/design/alerts.md"), reporters(t)
	for _, m := range regexp.MustCompile(`(\w+) +Kind = "(.+?)"`).FindAllStringSubmatch(read(t, "kinds.go"), -1) {
		constant, name := m[1], m[2]
		if !listed[name] || Kind(name).Action() == "" || len(reporters[constant]) == 0 {
			t.Errorf("%s needs a row in docs/monitoring.md, an action, and code that reports it", name)
		}
		delete(listed, name)
		_, row, _ := strings.Cut(design, "\n| `"+name+"` |")
		row, _, _ = strings.Cut(row, "\n")
		for dir := range reporters[constant] {
			if !strings.Contains(row, "`"+dir+"`") {
				t.Errorf("%s reports %s: add its work to docs/monitoring.md, and it to docs/design/alerts.md", dir, name)
			}
		}
		if got, want := strings.Count(row, "`")/2, len(reporters[constant]); got != want {
			t.Errorf("docs/design/alerts.md names %d packages for %s, and %d report it", got, name, want)
		}
	}
	for name := range listed {
		if !strings.Contains(read(t, root+"/docs/man/dc-metrics.md"), "`"+name+"`") {
			t.Errorf("docs/monitoring.md lists %s, which is no alert", name)
		}
	}
}
