package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// check names each test that no target runs. The parts are those that make test and make test-all call.
func (s *suite) check(parts []string) error {
	makefile, err := fs.ReadFile(s.root, "Makefile")
	if err != nil {
		return err
	}
	problems := []error{s.checkScripts(), s.checkGate()}
	for _, t := range s.tests {
		if why := t.whyNotRun(string(makefile)); why != "" {
			problems = append(problems, fmt.Errorf("no target runs %s of %s: %s", t.name, t.dir, why))
		}
	}
	for _, pkg := range byPackage(s.allRuns(false)) {
		if r := pkg[0]; !slices.Contains(parts, string(r.part)) {
			problems = append(problems, fmt.Errorf("no target calls %s, which has tests of %s", r.part, r.dir))
		}
	}
	return errors.Join(problems...)
}

var (
	// gofmt indents only the function's own statements by one tab.
	alwaysSkips = regexp.MustCompile(`(^[^\n]*\{ |\n\t)\w+\.Skip(f|Now)?\(`)
	// A test that runs only on request names its variable or its target when it is skipped.
	skipsWithoutVariable = regexp.MustCompile(`\.Skipf?\("[^"]*\b(DC_\w+)`)
	skipsWithoutTarget   = regexp.MustCompile(`\.Skipf?\("[^"]*\bwith make ([a-z-]+)`)
)

func (t *test) whyNotRun(makefile string) string {
	variable, target := skipsWithoutVariable.FindStringSubmatch(t.source), skipsWithoutTarget.FindStringSubmatch(t.source)
	switch {
	case t.tag == unknownTag:
		return "a build constraint excludes its file, also with the tag long"
	case t.module != "." && t.module != "cmd/dc-s3" && (t.tag != "" || !t.in(ownCommand...)):
		return "it is in the module " + t.module
	case alwaysSkips.MatchString(t.source):
		return "it is always skipped"
	case t.name == "TestRecord": // it writes fixtures, and checks nothing
	case variable != nil && !strings.Contains(makefile, variable[1]+"="):
		return "the Makefile never sets " + variable[1]
	case target != nil && !strings.Contains(makefile, "\n"+target[1]+":"):
		return "the Makefile has no target " + target[1]
	}
	return ""
}

// ownCommand lists the packages of other modules that make lint and make test-package test by name.
var ownCommand = []string{"tests/tools/apicheck", "cmd/dcd/packaging/man"}

// checkScripts finds scripts in a wrong directory or with a wrong extension.
func (s *suite) checkScripts() error {
	dirs := slices.Sorted(maps.Values(scriptDirs))
	return fs.WalkDir(s.root, scriptData, func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || d.Name()[0] == '.' {
			return err
		}
		dir := strings.TrimPrefix(path.Dir(file), scriptData+"/")
		if slices.Contains(dirs, dir) != (path.Ext(file) == ".txtar") {
			return fmt.Errorf("no target runs %s: a script is a .txtar file in one of %v", file, dirs)
		}
		return nil
	})
}

// checkGate keeps a test that is renamed or moved from leaving the gate unnoticed.
func (s *suite) checkGate() error {
	var problems []error
	for _, r := range s.gate {
		var names []string
		for _, t := range s.tests {
			if t.in(r.pkg) && t.plainPart() != "" && (r.verb != "race" || s.raced(t, false)) {
				names = append(names, t.name)
			}
		}
		missing := slices.DeleteFunc(slices.Clone(r.names), func(name string) bool { return slices.Contains(names, name) })
		if len(names) == 0 || len(missing) > 0 {
			what := strings.Join(append([]string{r.verb, r.pkg}, missing...), " ")
			problems = append(problems, fmt.Errorf("%s:%d: %q matches no test", gateFile, r.line, what))
		}
	}
	return errors.Join(problems...)
}
