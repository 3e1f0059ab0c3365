// Package arch holds the house to its plan: which room may import which, who owns which library, and where time and
// randomness are banned. Run it with -count=1: it asks the go command, which the test cache does not see.
package arch

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "missingos/"

type pkg struct {
	ImportPath   string
	Dir          string
	Imports      []string
	TestImports  []string
	XTestImports []string
	GoFiles      []string

	IgnoredGoFiles []string // for other builds
}

// packages lists the module's packages as the go command sees them.
func packages(t *testing.T) []pkg {
	t.Helper()
	const fields = "-json=ImportPath,Dir,Imports,TestImports,XTestImports,GoFiles,IgnoredGoFiles"
	cmd := exec.Command("go", "list", fields, "./...")
	cmd.Dir = "../.."
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []pkg
	dec := json.NewDecoder(strings.NewReader(string(out)))
	for {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}

// in tells whether package path p is room or inside it.
func in(p, room string) bool {
	p = strings.TrimPrefix(p, module)
	return p == room || strings.HasPrefix(p, room+"/")
}

func inAny(p string, rooms ...string) bool {
	return slices.ContainsFunc(rooms, func(r string) bool { return in(p, r) })
}

// libraries says which rooms may use which third-party library (or part of the standard one), and why.
// The first entry that matches applies.
var libraries = []struct {
	prefix string
	rooms  []string
	why    string
}{
	{"github.com/hanwen/go-fuse", []string{"fs", "tests"}, "the mount is fs' alone: other rooms speak in names and errors, not in FUSE"},
	{"github.com/hashicorp/raft", []string{"consensus", "tests"}, "agreement is consensus' alone: other rooms see commands and leaders"},
	{"github.com/dgraph-io/badger", []string{"storage", "tests"}, "the disk is storage's alone"},
	{"google.golang.org/grpc", []string{"srv", "consensus/transport", "ctl", "tests"}, "transport lives in srv and consensus/transport"},
	{
		"github.com/moby/sys/mountinfo",
		[]string{"fs/internal/caller", "scheduler/driver", "tests"},
		"it reads /proc/PID, and refuses a table for one long line: ask caller or mounttable",
	},
	{"github.com/prometheus/procfs", []string{"srv", "tests"}, "fs asks fs/internal/caller, which dc-shim links too"},
	{"github.com/prometheus", []string{"srv", "tests"}, "metrics are gathered by the node and its trees"},
	{
		"os/exec",
		[]string{
			"scheduler/driver", "scheduler/agent", "cmd/dc-ssh/internal/shell", "srv/internal/address", "ctl", "fs",
			"tests",
		},
		"processes are run by task drivers, SSH sessions, the address hook and the local cluster " +
			"(fs: fusermount3 and dc-shim only)",
	},
}

// forbidden says which room must not import which.
var forbidden = []struct{ room, target, why string }{
	{"storage", "consensus", "storage has never heard of Raft: srv/node introduces them"},
	{"storage", "scheduler", "storage sees commands, not plans"},
	{"storage", "srv/dcpb", "replicated state must not depend on the wire contract"},
	{"storage", "fs", "state knows nothing of its face"},
	{"consensus", "storage", "consensus sees commands as bytes: srv/node introduces them"},
	{"consensus", "scheduler", "consensus sees commands as bytes"},
	{"consensus", "fs", "agreement knows nothing of files"},
	{"scheduler", "consensus", "the scheduler sees a snapshot interface of its own"},
	{"scheduler", "storage", "the scheduler sees a snapshot interface of its own"},
	{"scheduler", "fs", "the scheduler knows nothing of the mount"},
	{"fs", "consensus", "rooms of the tree reach services only through interfaces that srv/client satisfies"},
	{"fs", "storage", "rooms of the tree reach services only through interfaces that srv/client satisfies"},
	{"fs", "srv/dcpb", "rooms of the tree import no transport"},
	{"fs", "srv/rpc", "rooms of the tree import no transport"},
	{"srv/client", "consensus", "the client speaks to services only"},
	{"srv/client", "fs", "the client does not know who calls it"},
}

func TestLibrariesStayInTheirRooms(t *testing.T) {
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			if problem := misplacedLibrary(p.ImportPath, imp); problem != "" {
				t.Error(problem)
			}
		}
	}
}

// misplacedLibrary says why a package may not have an import, or returns "".
func misplacedLibrary(importer, imp string) string {
	for _, lib := range libraries {
		if imp != lib.prefix && !strings.HasPrefix(imp, lib.prefix+"/") {
			continue
		}
		if !inAny(importer, lib.rooms...) {
			return fmt.Sprintf("%s imports %s, which only %v may: %s", importer, imp, lib.rooms, lib.why)
		}
		break
	}
	return ""
}

func TestRoomsImportOnlyDownwards(t *testing.T) {
	for _, p := range packages(t) {
		for _, rule := range forbidden {
			if !in(p.ImportPath, rule.room) {
				continue
			}
			for _, imp := range p.Imports {
				if strings.HasPrefix(imp, module) && in(imp, rule.target) {
					t.Errorf("%s imports %s: %s", p.ImportPath, imp, rule.why)
				}
			}
		}
	}
}

// The node knows trees only through srv/tree, so what it may import is a closed list.
func TestTheNodeImportsNoTree(t *testing.T) {
	allowed := []string{
		"consensus", "consensus/logstore", "consensus/transport", "fs", "fs/keeper", "fs/synth",
		"storage", "storage/command",
		"srv/client", "srv/dcpb", "srv/pki", "srv/replica", "srv/rpc", "srv/tree", "srv/tree/builtin",
		"srv/meta", "storage/machine/meta", // to found a cluster and to read its map
		"srv/recovery/recoverypb", "srv/auth/authclient", "srv/auth/cache", "srv/guard",
		"srv/internal/longlock", "srv/node/internal/staging", "srv/node/internal/survivor",
		"srv/internal/blockcache", // a full node takes its space back before any tree is open
		"srv/internal/nodespace",  // trees add their caches to it
		"srv/internal/hostaddr",   // a node must not take a floating address for its own
	}
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			name, ours := strings.CutPrefix(imp, module)
			switch {
			case !ours || in(imp, "srv/dc") || slices.Contains(allowed, name) && name != "srv/tree/builtin":
			case in(p.ImportPath, "srv/node") && name != "srv/tree/builtin", p.ImportPath == module+"srv/tree":
				t.Errorf("%s imports %s: wire a tree in srv/tree/builtin", p.ImportPath, imp)
			case name == "srv/tree/builtin" && !inAny(p.ImportPath, "srv/node", "cmd", "tests"):
				t.Errorf("%s imports %s: a tree gets what it needs from its wiring file", p.ImportPath, imp)
			case name == "srv/node" && in(p.ImportPath, "srv"):
				t.Errorf("%s imports %s: a tree knows its node as a tree.Env", p.ImportPath, imp)
			}
		}
	}
}

func TestVocabularyImportsOnlyTheStandardLibrary(t *testing.T) {
	for _, p := range packages(t) {
		if p.ImportPath != module+"srv/dc" {
			continue
		}
		for _, imp := range p.Imports {
			if first, _, _ := strings.Cut(imp, "/"); strings.Contains(first, ".") || strings.HasPrefix(imp, module) {
				t.Errorf("srv/dc imports %s: everything stands on it, so it stands on nothing", imp)
			}
		}
	}
}

func TestNothingImportsCommandsOrTests(t *testing.T) {
	for _, p := range packages(t) {
		if in(p.ImportPath, "tests") {
			continue
		}
		for _, imp := range p.Imports {
			own := in(imp, "cmd") && strings.Contains(imp, "/internal/") // the compiler keeps other commands out
			if strings.HasPrefix(imp, module) && inAny(imp, "cmd", "tests") && !own {
				t.Errorf("%s imports %s: nothing imports cmd or tests", p.ImportPath, imp)
			}
		}
	}
}

func TestEveryPackageHasADoc(t *testing.T) {
	for _, p := range packages(t) {
		if in(p.ImportPath, "tests") || len(p.GoFiles) == 0 || strings.HasPrefix(p.ImportPath, module+"cmd/") {
			continue
		}
		if !slices.ContainsFunc(p.GoFiles, func(f string) bool { return hasPackageDoc(t, filepath.Join(p.Dir, f)) }) {
			t.Errorf("%s has no package comment: say what it is, its concepts, what it does not do (doc.go)", p.ImportPath)
		}
	}
}

func hasPackageDoc(t *testing.T, file string) bool {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.PackageClauseOnly|parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	return f.Doc.Text() != ""
}

// pure are the packages whose results must be the same on every replica.
var pure = []string{"storage/machine", "storage/tuple", "storage/command", "scheduler"}

// impure are the parts of those that touch the world by design: they run tasks and queue work, they do not decide.
var impure = []string{"scheduler/agent", "scheduler/driver", "scheduler/broker"}

func TestStateMachinesAndSchedulerArePure(t *testing.T) {
	for _, p := range packages(t) {
		if !inAny(p.ImportPath, pure...) || inAny(p.ImportPath, impure...) {
			continue
		}
		for _, imp := range p.Imports {
			if imp == "math/rand" || imp == "math/rand/v2" || imp == "crypto/rand" || imp == "os" || imp == "net" {
				t.Errorf("%s imports %s: replicas that apply the same commands must reach the same state", p.ImportPath, imp)
			}
		}
		for _, f := range p.GoFiles {
			banClock(t, filepath.Join(p.Dir, f))
		}
	}
}

// banClock reports uses of time.Now and its kin.
func banClock(t *testing.T, file string) {
	t.Helper()
	fset := token.NewFileSet()
	f, err := parser.ParseFile(fset, file, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(f, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if x, ok := sel.X.(*ast.Ident); ok && x.Name == "time" && slices.Contains([]string{"Now", "Since", "Until", "After", "NewTimer", "NewTicker", "Sleep"}, sel.Sel.Name) {
			t.Errorf("%s: time.%s in a pure package: time arrives inside the command", fset.Position(n.Pos()), sel.Sel.Name)
		}
		return true
	})
}

func TestTopLevelIsAsPlanned(t *testing.T) {
	entries, err := os.ReadDir("../..")
	if err != nil {
		t.Fatal(err)
	}
	allowed := []string{
		"cmd", "fs", "srv", "ctl", "storage", "consensus", "scheduler", "docs", "tests", "bin", "dist",
		"go.mod", "go.sum", "Makefile", "README.md", "LICENSE", "CONTRIBUTING.md", "buf.yaml", "buf.gen.yaml",
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") || slices.Contains(allowed, e.Name()) {
			continue
		}
		t.Errorf("%s stands at the top level: the house has fixed rooms", e.Name())
	}
}

func TestNoVagueRoomNames(t *testing.T) {
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		if path == "../../bin" || strings.HasPrefix(d.Name(), ".") && d.Name() != "." && d.Name() != ".." {
			return fs.SkipDir
		}
		if slices.Contains([]string{"util", "utils", "common", "helpers", "types", "manager"}, d.Name()) {
			t.Errorf("%s: a room is named for its one job", path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
