package arch

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A mechanism exists once, in its home package. isCopy recognises the usual ways to write it again, by syntax alone.
type mechanism struct {
	what, home string
	isCopy     func(ast.Node) bool
}

var mechanisms = []mechanism{
	{"a parser of durations", "srv/dc/units", func(n ast.Node) bool { return text(n) == "time.ParseDuration" }},
	{"a table of size units", "srv/dc/units", listsSizeUnits},
	{"a sleep that a context ends", "srv/dc/retry", sleeps},
	{"a growing delay", "srv/dc/retry", growsDelay},
	{"a rate limiter", "srv/dc/rate", limitsRate},
}

// allowedCopies are by file and mechanism, each with its reason.
var allowedCopies = map[string]string{
	"storage/machine/job/legacy/nodes.go: a growing delay": "it replays old logs, whose results must never change",
	"storage/machine/job/nodes.go: a growing delay":        "a task's restart delay is replicated state",

	"ctl/internal/slurm/request.go: a table of size units": "its k and M are short options of sbatch",

	"ctl/internal/kube/resources.go: a table of size units": "in Kubernetes, M is a power of 1000 and m a thousandth",

	"storage/machine/internal/rowkinds/tables.go: a table of size units": "its K and M are kinds of rows",

	"scheduler/jobspec/docker.go: a table of size units":     "the kernel reads the size of a tmpfs",
	"scheduler/jobspec/submission.go: a table of size units": "it tells what release 0.11 reads",
	"scheduler/jobspec/submission.go: a parser of durations": "it tells what release 0.11 reads",
}

func TestUnitsRetriesAndRatesExistOnce(t *testing.T) {
	fset, packages := token.NewFileSet(), map[string][]*ast.File{}
	// The go command would not list cmd/dc-s3, which is a module of its own.
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, "../../")
		if err == nil && d.IsDir() && (name == "tests" || name == ".git" || d.Name() == "testdata") {
			return fs.SkipDir
		}
		if err != nil || !productFile.MatchString(name) || testOrGenerated.MatchString(name) {
			return err
		}
		f, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
		packages[filepath.Dir(name)] = append(packages[filepath.Dir(name)], f)
		return err
	})
	if err != nil || len(packages["srv/client"]) == 0 {
		t.Fatalf("found %d packages: %v", len(packages), err)
	}
	for dir, files := range packages {
		for _, problem := range copies(fset, dir, files) {
			t.Error(problem)
		}
	}
}

var (
	productFile     = regexp.MustCompile(`^[^.].*\.go$`)
	testOrGenerated = regexp.MustCompile(`(_test|\.pb)\.go$`)
)

func TestAPlantedCopyIsFound(t *testing.T) {
	for _, c := range []struct{ body, want string }{
		{`d, err := time.ParseDuration(word)`, "a parser of durations"},
		{`i := strings.IndexAny(word, "KMGT")`, "a table of size units"},
		{`shift := map[byte]int{'K': 10, 'M': 20}`, "a table of size units"},
		{`names := []string{"B", "KiB", "MiB"}`, "a table of size units"},
		{`select { case <-time.After(d): case <-ctx.Done(): }`, "a sleep"},
		{`t := time.NewTimer(d); select { case <-g.ctx.Done(): return; case <-t.C: }`, "a sleep"},
		{`for wait := first; ; wait = min(2*wait, most) {}`, "a growing delay"},
		{`s.pause *= 2`, "a growing delay"},
		{`n, d.backoff = 0, d.backoff*3/2`, "a growing delay"},
		{`time.Sleep(time.Millisecond << round)`, "a growing delay"},
		{`next = next.Add(time.Duration(float64(n) / t.rate * float64(time.Second)))`, "a rate limiter"},
		{`fs.Duration("timeout", 0, "")`, "duration flags"},
		{`flag.DurationVar(&d, "timeout", 0, "")`, "duration flags"},

		{`fs.Duration("timeout", 0, ""); units.ExtendFlags(fs)`, ""},
		{`select { case <-time.After(d): case <-wake: case <-ctx.Done(): }`, ""},
		{`size = min(2*size, most); wait = 2 * time.Second`, ""},
	} {
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, "planted.go", "package p\nfunc f() {"+c.body+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(copies(fset, "srv/p", []*ast.File{f}), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.body, got, c.want)
		}
	}
}

// copies describes what the files of one package should take from srv/dc.
func copies(fset *token.FileSet, dir string, files []*ast.File) (problems []string) {
	for _, f := range files {
		name := strings.TrimPrefix(fset.File(f.Pos()).Name(), "../../")
		for n := range ast.Preorder(f) {
			for _, m := range mechanisms {
				if dir != m.home && m.isCopy(n) && allowedCopies[name+": "+m.what] == "" {
					line := fset.Position(n.Pos()).Line
					problems = append(problems, fmt.Sprintf("%s:%d has %s: use %s", name, line, m.what, m.home))
				}
			}
		}
	}
	anywhere := func(is func(ast.Node) bool) bool {
		return slices.ContainsFunc(files, func(f *ast.File) bool { return contains(f, is) })
	}
	if anywhere(declaresDurationFlag) && !anywhere(func(n ast.Node) bool { return text(n) == "units.ExtendFlags" }) {
		problems = append(problems, dir+" has duration flags that do not take days: call units.ExtendFlags")
	}
	return problems
}

// text is the source of a name or a selector, and empty for other nodes.
func text(n ast.Node) string {
	switch n := n.(type) {
	case *ast.Ident, *ast.SelectorExpr:
		return types.ExprString(n.(ast.Expr))
	}
	return ""
}

func contains(root ast.Node, is func(ast.Node) bool) bool {
	for n := range ast.Preorder(root) {
		if is(n) {
			return true
		}
	}
	return false
}

func declaresDurationFlag(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	return ok && (strings.HasSuffix(text(call.Fun), ".Duration") && len(call.Args) == 3 ||
		strings.HasSuffix(text(call.Fun), ".DurationVar"))
}

var kilo, mega = regexp.MustCompile(`^['"][kK](i?B)?['"]$`), regexp.MustCompile(`^['"]M(i?B)?['"]$`)

func listsSizeUnits(n ast.Node) bool {
	literal := func(pattern *regexp.Regexp) func(ast.Node) bool {
		return func(n ast.Node) bool {
			lit, ok := n.(*ast.BasicLit)
			return ok && pattern.MatchString(lit.Value)
		}
	}
	switch n := n.(type) {
	case *ast.BasicLit:
		return strings.Contains(strings.ToUpper(n.Value), "KMG")
	case *ast.CompositeLit, *ast.SwitchStmt:
		return contains(n, literal(kilo)) && contains(n, literal(mega))
	}
	return false
}

// sleeps recognises a select between only a context and a timer that was made for it.
func sleeps(n ast.Node) bool {
	block, ok := n.(*ast.BlockStmt)
	if !ok {
		return false
	}
	timers := []string{"<-time.After("}
	for _, statement := range block.List {
		switch s := statement.(type) {
		case *ast.AssignStmt:
			if strings.HasPrefix(types.ExprString(s.Rhs[0]), "time.NewTimer(") {
				timers = append(timers, "<-"+text(s.Lhs[0])+".C")
			}
		case *ast.SelectStmt:
			var timer, context bool
			for _, clause := range s.Body.List {
				if receive, ok := clause.(*ast.CommClause).Comm.(*ast.ExprStmt); ok {
					source := types.ExprString(receive.X)
					context = context || contextDone.MatchString(source)
					timer = timer || slices.ContainsFunc(timers, func(t string) bool { return strings.HasPrefix(source, t) })
				}
			}
			if timer && context && len(s.Body.List) == 2 {
				return true
			}
		}
	}
	return false
}

var (
	contextDone = regexp.MustCompile(`(?i)(ctx|context\(\))\.Done\(\)$`)
	delayName   = regexp.MustCompile(`(?i)(wait|pause|delay|delayms|backoff|retry|poll|rest|sleep|second)$`)
	rateName    = regexp.MustCompile(`(?i)(rate|persecond)\)?$`)
)

// growsDelay recognises a delay that is shifted left, or that is assigned a multiple of itself.
func growsDelay(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		return n.Op == token.SHL && delayName.MatchString(strings.TrimSuffix(types.ExprString(n.X), ")"))
	case *ast.AssignStmt:
		return slices.ContainsFunc(n.Lhs, func(delay ast.Expr) bool {
			multiplies := func(n ast.Node) bool {
				product, ok := n.(*ast.BinaryExpr)
				return ok && product.Op == token.MUL && (text(product.X) == text(delay) || text(product.Y) == text(delay))
			}
			return delayName.MatchString(text(delay)) &&
				(n.Tok == token.MUL_ASSIGN || n.Tok == token.SHL_ASSIGN || contains(n, multiplies))
		})
	}
	return false
}

// limitsRate recognises a time that is moved on by bytes divided by a rate.
func limitsRate(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	return ok && strings.HasSuffix(text(call.Fun), ".Add") && contains(call, func(n ast.Node) bool {
		quotient, ok := n.(*ast.BinaryExpr)
		return ok && quotient.Op == token.QUO && rateName.MatchString(types.ExprString(quotient.Y))
	})
}
