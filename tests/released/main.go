package main

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"
)

//go:embed drivers/*.py drivers/*.js
var drivers embed.FS

type settings struct {
	out      string
	drivers  string // where they are unpacked
	parallel int
	rounds   int
	silence  time.Duration
	verbose  bool
}

func main() {
	var s settings
	build := flag.String("new", "bin", "the `build` to judge")
	pattern := flag.String("run", "", "a regular `expression` for the cells to run, which are named ROW/COMPANY/PLACE")
	flag.StringVar(&s.out, "out", "bin/test/released", "the `directory` for results, logs and the binaries of commits")
	flag.IntVar(&s.parallel, "parallel", 6, "how many cells run side by side")
	flag.IntVar(&s.rounds, "rounds", 3, "how often a program runs alone; the median of its processor times counts")
	flag.DurationVar(&s.silence, "silence", 30*time.Second, "how long a program may make no progress before it hangs")
	flag.BoolVar(&s.verbose, "v", false, "print each cell as it ends, not only the harmful ones")
	flag.Parse()
	s.parallel, s.rounds = max(s.parallel, 1), max(s.rounds, 1)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	passed, err := s.compare(ctx, *pattern, *build, flag.Args())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "released:", err)
		os.Exit(2)
	}
	if !passed {
		os.Exit(1)
	}
}

func (s settings) compare(ctx context.Context, pattern, build string, releases []string) (passed bool, err error) {
	var m comparison
	m.cells, err = selectCells(pattern, build == local)
	if err != nil {
		return false, err
	}
	// Tasks see what the host has in /var/tmp, but not in /tmp.
	dir, err := os.MkdirTemp("/var/tmp", "dc-released-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	s.drivers = filepath.Join(dir, "drivers")
	err = errors.Join(os.Chmod(dir, 0o755), os.CopyFS(dir, drivers), os.MkdirAll(s.out, 0o755))
	if err != nil {
		return false, err
	}
	tables, err := s.tablesOf(ctx, append([]string{build}, releases...), m.cells)
	if err != nil {
		return false, err
	}
	m.now, m.releases = tables[0], tables[1:]
	return m.report(os.Stdout), nil
}

func selectCells(pattern string, withoutTasks bool) (cells []cell, err error) {
	chosen, err := regexp.Compile(pattern)
	if err != nil {
		return nil, err
	}
	for i := range rows {
		cells = append(cells, rows[i].cells()...)
	}
	cells = slices.DeleteFunc(cells, func(c cell) bool {
		return !chosen.MatchString(c.String()) || withoutTasks && c.place.name != "host"
	})
	if len(cells) == 0 {
		return nil, fmt.Errorf("no cell matches %q; the names are like lmdb/writer/nodes", pattern)
	}
	return cells, nil
}

// tablesOf runs the cells on each build and saves the results, or reads those of an earlier run.
func (s settings) tablesOf(ctx context.Context, builds []string, cells []cell) (_ []table, err error) {
	tables, runners := make([]table, len(builds)), []*runner{}
	for i, build := range builds {
		if filepath.Ext(build) == ".json" {
			tables[i], err = readTable(build, cells)
		} else {
			r := &runner{settings: s, table: &tables[i]}
			runners = append(runners, r)
			err = r.prepare(ctx, build)
		}
		if err != nil {
			return nil, err
		}
	}
	fmt.Fprintf(os.Stderr, "running %d cells on %d builds, first the programs alone\n", len(cells), len(runners))
	began := time.Now()
	err = fill(ctx, runners, cells)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(os.Stderr, "that took %v; results and logs are in %s\n", time.Since(began).Round(time.Second), s.out)
	for _, r := range runners {
		text, _ := json.MarshalIndent(r.table, "", "\t") // it has only strings and numbers
		err = errors.Join(err, os.WriteFile(r.file+".json", text, 0o644))
	}
	return tables, err
}

// prepare finds the build's binaries, and gives it a short name: DIR for DIR/bin.
func (r *runner) prepare(ctx context.Context, build string) (err error) {
	name := filepath.Base(build)
	if name == "bin" && filepath.Dir(filepath.Clean(build)) != "." {
		name = filepath.Base(filepath.Dir(filepath.Clean(build)))
	}
	*r.table = table{Build: name, Cells: map[string]result{}}
	r.file = filepath.Join(r.out, name)
	_ = os.Remove(r.file + ".log") // of an earlier run, if there was one
	r.bin, err = r.binaries(ctx, build)
	return err
}

func readTable(file string, cells []cell) (t table, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return t, err
	}
	err = json.Unmarshal(text, &t)
	if err != nil {
		return t, fmt.Errorf("%s: %w", file, err)
	}
	for _, c := range cells {
		if t.Cells[c.String()].First.Outcome == notRun {
			return t, fmt.Errorf("%s lacks %v; run that build again, or choose fewer cells", file, c)
		}
	}
	return t, nil
}

// buildCommit builds the commit $0 with its own Makefile, and moves the binaries to $1.
const buildCommit = `set -eo pipefail; source=$(mktemp -d); trap 'rm -rf "$source"' EXIT
git archive "$0" | tar -x -C "$source"
env -u MAKEFLAGS -u MFLAGS -u MAKELEVEL -u VERSION make -s -C "$source" build-node COMMIT="$0"
rm -rf "$1.new"; mv "$source/bin" "$1.new"; mv "$1.new" "$1"`

// binaries returns the directory of a build's programs. A commit is built once.
func (s settings) binaries(ctx context.Context, build string) (string, error) {
	if build == local {
		return local, nil
	}
	if exists(filepath.Join(build, "dcctl")) {
		return filepath.Abs(build)
	}
	commit, err := command(ctx, time.Minute, "", "git", "rev-parse", "--verify", "--short=12", build+"^{commit}")
	if err != nil {
		return "", fmt.Errorf("%s is neither a directory with dcctl nor a commit: %w", build, err)
	}
	bin, err := filepath.Abs(filepath.Join(s.out, "bin-"+commit))
	if err != nil || exists(bin) {
		return bin, err
	}
	fmt.Fprintf(os.Stderr, "%s: building\n", build)
	_, err = command(ctx, time.Hour, "", "bash", "-c", buildCommit, commit, bin)
	return bin, err
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}
