package arch

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const callerPackage = "fs/internal/caller"

var (
	procPath = regexp.MustCompile(`^/proc(/|$)`)
	// ownProcPath matches the parts of /proc that say nothing about a caller.
	ownProcPath = regexp.MustCompile(`^/proc/(self|thread-self|sys)(/|$)`)
)

func TestOnePackageReadsProcAboutCallers(t *testing.T) {
	fset, checked := token.NewFileSet(), 0
	for _, p := range packages(t) {
		if !in(p.ImportPath, "fs") || in(p.ImportPath, callerPackage) {
			continue
		}
		for _, name := range slices.Concat(p.GoFiles, p.IgnoredGoFiles) {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			f, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			checked++
			for _, problem := range procPaths(fset, f) {
				t.Error(problem)
			}
		}
	}
	if checked == 0 {
		t.Error("found no files in fs")
	}
}

func TestAPlantedReadOfProcIsFound(t *testing.T) {
	for body, want := range map[string]int{
		`os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))`: 1,
		`os.ReadFile("/proc/" + id + "/stat")`:             1,
		`os.Open(filepath.Join("/proc", id, "maps"))`:      1,
		"filepath.Glob(`/proc/[0-9]*`)":                    1,
		`const first = "/proc/1/mountinfo"`:                1,

		`os.Readlink("/proc/self")`:                 0,
		`os.ReadDir("/proc/thread-self/fd/")`:       0,
		`os.ReadFile("/proc/sys/kernel/osrelease")`: 0,
		`fail("its release has no /dc/proc")`:       0,
	} {
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, "planted.go", "package p\nfunc f() {"+body+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := procPaths(fset, f); len(got) != want {
			t.Errorf("%s: got %q, want %d problems", body, got, want)
		}
	}
}

func TestAPlantedImportOfProcfsIsFound(t *testing.T) {
	for importer, want := range map[string]bool{"fs/datafs": true, "fs/synth": true, "srv/metrics": false} {
		if got := misplacedLibrary(module+importer, "github.com/prometheus/procfs"); (got != "") != want {
			t.Errorf("%s: got %q, want a problem: %v", importer, got, want)
		}
	}
}

// procPaths describes the strings of a file that begin a path to other processes in /proc.
func procPaths(fset *token.FileSet, f *ast.File) (problems []string) {
	for n := range ast.Preorder(f) {
		literal, ok := n.(*ast.BasicLit)
		if !ok {
			continue
		}
		value, _ := strconv.Unquote(literal.Value) // a number gives ""
		if procPath.MatchString(value) && !ownProcPath.MatchString(value) {
			problems = append(problems, fmt.Sprintf("%s has the path %q: ask %s, since such a read can deadlock",
				fset.Position(n.Pos()), value, callerPackage))
		}
	}
	return problems
}
