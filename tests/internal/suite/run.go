package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// A filter is what one test program is told. go test has one -run for all packages, so it starts the programs through
// `suite exec`, which finds the filter of its directory in a file.
type filter struct {
	Run string
	Env []string
}

// runPart runs the command, a `go test -json` to which it adds the part's packages.
func runPart(runs []run, p part, command []string) error {
	runs = slices.DeleteFunc(runs, func(r run) bool { return r.part != p })
	if len(runs) == 0 {
		fmt.Printf("%s: no test is selected\n", p)
		return nil
	}
	root, err := syscall.Getwd() // without symbolic links, unlike os.Getwd
	if err != nil {
		return err
	}
	filters := map[string]filter{}
	var dirs []string
	for _, pkg := range byPackage(runs) {
		filters[filepath.Join(root, pkg[0].dir)] = filterOf(pkg)
		dirs = append(dirs, "./"+strings.TrimPrefix(pkg[0].dir+"/", pkg[0].module+"/"))
	}
	file, err := os.CreateTemp("", "dc-suite-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	self, err := os.Executable()
	if err := cmp.Or(err, json.NewEncoder(file).Encode(filters), file.Close()); err != nil {
		return err
	}
	return runAll(runs, slices.Concat(command, []string{"-exec", fmt.Sprintf("'%s' exec '%s'", self, file.Name())}, dirs))
}

// runAll also fails if the command never came to one of the tests, since go test accepts a filter that matches nothing.
func runAll(runs []run, command []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir, cmd.Stderr = runs[0].module, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	output, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	results := map[[2]string]string{} // by directory and test
	for lines := bufio.NewReader(output); err == nil; {
		var line string
		line, err = lines.ReadString('\n')
		fmt.Print(line)
		var e struct{ Action, Package, Test string }
		if json.Unmarshal([]byte(line), &e) == nil && (e.Action == "pass" || e.Action == "skip") {
			_, dir, _ := strings.Cut(e.Package, "/")
			results[[2]string{dir, e.Test}] = e.Action
		}
	}
	if err := cmd.Wait(); err != nil {
		return err
	}
	for _, r := range runs {
		function, _, _ := strings.Cut(r.name, "/")
		if results[[2]string{r.dir, r.name}] == "" && results[[2]string{r.dir, function}] != "skip" {
			return fmt.Errorf("%s of %s was selected, but has not run", r.name, r.dir)
		}
	}
	return nil
}

func filterOf(pkg []run) (f filter) {
	var functions, patterns []string
	for _, r := range pkg {
		if function, subtest, ok := strings.Cut(r.name, "/"); ok {
			patterns = append(patterns, "^"+function+"$/^"+regexp.QuoteMeta(subtest)+"$")
		} else {
			functions = append(functions, function)
		}
		f.Env = append(f.Env, r.env...)
	}
	f.Run = strings.Join(append(patterns, "^("+strings.Join(functions, "|")+")$"), "|")
	return f
}

func execTestProgram(file string, command []string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var filters map[string]filter
	dir, err := syscall.Getwd()
	if err := cmp.Or(err, json.Unmarshal(text, &filters)); err != nil {
		return err
	}
	f, ok := filters[dir]
	if !ok {
		return fmt.Errorf("%s selects no tests of %s", file, dir)
	}
	cmd := exec.Command(command[0], append(command[1:], "-test.run="+f.Run)...)
	cmd.Env = append(os.Environ(), f.Env...)
	return syscall.Exec(cmd.Path, cmd.Args, cmd.Environ())
}
