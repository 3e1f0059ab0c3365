package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A test is a test function, a script of tests/script, or a seed of the model test.
type test struct {
	dir, name string
	module    string // the directory of its go.mod
	tag       string // the build tag that its file needs, or unknownTag
	property  bool   // its file imports rapid
	source    string // of its function
}

const unknownTag = "?"

// A suite is every test of the repository, with the lists that choose among them.
type suite struct {
	root               fs.FS
	tests              []*test
	gate               []rule
	raceSkip, raceLong *regexp.Regexp
}

// load reads the source instead of asking the go command, which does not see other modules and excluded files.
func load(root fs.FS) (*suite, error) {
	s := &suite{root: root}
	var errs [4]error
	s.gate, errs[0] = readGate(root)
	s.raceSkip, errs[1] = readPatterns(root, "tests/tools/race-skip")
	s.raceLong, errs[2] = readPatterns(root, "tests/tools/race-long")
	errs[3] = fs.WalkDir(root, ".", func(file string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || file == ".":
			return err
		case d.IsDir() && (file == "bin" || file == "dist" || d.Name() == "testdata" || d.Name()[0] == '.'):
			return fs.SkipDir
		case strings.HasSuffix(file, "_test.go") && d.Name()[0] != '.':
			return s.addFile(file)
		}
		return nil
	})
	return s, errors.Join(errs[:]...)
}

var patternLine = regexp.MustCompile(`(?m)^[^#\s].*`)

func readPatterns(root fs.FS, file string) (*regexp.Regexp, error) {
	text, err := fs.ReadFile(root, file)
	if err != nil {
		return nil, err
	}
	return regexp.Compile(strings.Join(append(patternLine.FindAllString(string(text), -1), "^$"), "|"))
}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)($|\P{Ll})`)

func (s *suite) addFile(file string) error {
	text, err := fs.ReadFile(s.root, file)
	if err != nil {
		return err
	}
	parsed, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	t := test{dir: path.Dir(file), module: s.moduleOf(path.Dir(file)), tag: s.tagOf(file)}
	t.property = slices.ContainsFunc(parsed.Imports, func(i *ast.ImportSpec) bool {
		return i.Path.Value == `"pgregory.net/rapid"`
	})
	for _, decl := range parsed.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Recv != nil || !testName.MatchString(f.Name.Name) || f.Name.Name == "TestMain" {
			continue
		}
		t.source = string(text[f.Pos()-parsed.FileStart : f.End()-parsed.FileStart])
		names := s.split(t.dir, f.Name.Name)
		if len(names) == 0 {
			return fmt.Errorf("%s: the subtests of %s were not found", file, f.Name.Name)
		}
		for _, t.name = range names {
			s.tests = append(s.tests, new(t))
		}
	}
	return nil
}

func (s *suite) moduleOf(dir string) string {
	if _, err := fs.Stat(s.root, dir+"/go.mod"); err == nil || dir == "." {
		return dir
	}
	return s.moduleOf(path.Dir(dir))
}

func (s *suite) tagOf(file string) string {
	c := build.Default
	c.CgoEnabled = false
	c.OpenFile = func(name string) (io.ReadCloser, error) { return s.root.Open(name) }
	for _, tag := range []string{"", "long"} {
		c.BuildTags = []string{tag}
		if ok, _ := c.MatchFile(path.Split(file)); ok {
			return tag
		}
	}
	return unknownTag
}

const scriptData = "tests/script/testdata"

var (
	scriptDirs = map[string]string{"TestTrees": "trees", "TestFaults": "faults", "TestClusters": "clusters"}
	modelSeeds = regexp.MustCompile(`ciSeeds = \[\]uint64\{([^}]*)\}`)
)

// split returns the subtests of the few functions that take too long to be selected whole, and else the function.
func (s *suite) split(dir, function string) (names []string) {
	switch {
	case dir == "tests/script" && scriptDirs[function] != "":
		files, _ := fs.Glob(s.root, path.Join(scriptData, scriptDirs[function], "*.txtar"))
		for _, file := range files {
			names = append(names, function+"/"+strings.TrimSuffix(path.Base(file), ".txtar"))
		}
	case dir == "tests/model" && function == "TestModel":
		text, _ := fs.ReadFile(s.root, "tests/model/plan_test.go")
		if match := modelSeeds.FindSubmatch(text); match != nil {
			for _, seed := range strings.Fields(strings.ReplaceAll(string(match[1]), ",", " ")) {
				names = append(names, function+"/seed"+seed)
			}
		}
	default:
		names = []string{function}
	}
	return names
}

// in tells whether the test is in one of the packages, each of which is a directory, DIR/... or ... for all.
func (t *test) in(packages ...string) bool {
	return slices.ContainsFunc(packages, func(p string) bool {
		prefix, tree := strings.CutSuffix(p, "...")
		return t.dir == p || tree && strings.HasPrefix(t.dir+"/", prefix)
	})
}
