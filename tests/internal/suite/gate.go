package main

import (
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

const gateFile = "tests/gate.list"

// A rule is a line of the gate's list, whose first lines describe the format.
type rule struct {
	line       int
	verb, pkg  string
	names, env []string
}

func readGate(root fs.FS) ([]rule, error) {
	text, err := fs.ReadFile(root, gateFile)
	if err != nil {
		return nil, err
	}
	return parseGate(string(text))
}

func parseGate(text string) (rules []rule, _ error) {
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		if len(words) < 2 || !slices.Contains([]string{"run", "race", "omit"}, words[0]) {
			return nil, fmt.Errorf("%s:%d: a line must begin with run, race or omit, and a package", gateFile, i+1)
		}
		r := rule{line: i + 1, verb: words[0], pkg: words[1]}
		for _, word := range words[2:] {
			if strings.Contains(word, "=") {
				r.env = append(r.env, word)
			} else {
				r.names = append(r.names, word)
			}
		}
		rules = append(rules, r)
	}
	return rules, nil
}

func (s *suite) gateRuns() (runs []run) {
	for _, t := range s.tests {
		last := rule{verb: "omit"}
		for _, r := range s.gate {
			if t.in(r.pkg) && (len(r.names) == 0 || slices.Contains(r.names, t.name)) {
				last = r
			}
		}
		if last.verb != "omit" || t.plainPart().quick() {
			runs = append(runs, t.runs(last.verb == "race" && s.raced(t, false), last.env)...)
		}
	}
	return runs
}

func (s *suite) printOmitted(w io.Writer) {
	fmt.Fprintf(w, "\nThe gate (%s) leaves these to make test-all:\n", gateFile)
	ran, raced := map[*test]bool{}, map[*test]bool{}
	for _, r := range s.gateRuns() {
		ran[r.test] = true
		raced[r.test] = raced[r.test] || r.part == race
		if len(r.env) > 0 {
			fmt.Fprintf(w, "  %s %s without %s\n", r.dir, r.name, strings.Join(r.env, " "))
		}
	}
	total, omitted, unraced := map[string]int{}, map[string]int{}, 0
	for _, t := range s.tests {
		if t.plainPart() == "" {
			continue
		}
		total[t.dir]++
		if !ran[t] {
			omitted[t.dir]++
		} else if s.raced(t, false) && !raced[t] {
			unraced++
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(omitted)) {
		fmt.Fprintf(w, "  %s: %d of %d tests\n", dir, omitted[dir], total[dir])
	}
	fmt.Fprintf(w, "  the race detector for %d tests that ran without it\n", unraced)
	fmt.Fprintln(w, "For their names: diff <(bin/test/suite list) <(DC_TESTS=gate bin/test/suite list)")
	fmt.Fprintln(w, "make release-check adds fuzzing, the long schedules, the soak, the packages and the hosts.")
}
