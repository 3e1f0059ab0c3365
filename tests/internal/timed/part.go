package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"missingos/tests/internal/admit"
)

// A name is that of a test, or of a package if Test is empty.
type name struct{ Package, Test string }

// An event is a line of `go test -json`; see `go doc test2json`.
type event struct {
	name
	Time                       time.Time
	Action, Output, Key, Value string
}

// A run is a package or a test that has not ended.
type run struct {
	record
	parent  *run
	began   time.Time
	waiting bool     // for its turn
	dirs    []string // of its clusters
	output  strings.Builder
}

// A part follows the events of one command.
type part struct {
	name string
	out  io.Writer

	mu   sync.Mutex
	log  *json.Encoder
	err  error // the first of writing to log
	runs map[name]*run

	other strings.Builder // the output that belongs to no package, such as the compiler's
}

func newPart(title string, out, log io.Writer) *part {
	return &part{name: title, out: out, log: json.NewEncoder(log), runs: map[name]*run{}}
}

// verboseLine matches what `go test` prints only with -v.
var verboseLine = regexp.MustCompile(`^(=== (RUN|PAUSE|CONT|NAME|ATTR) |--- (PASS|SKIP|FAIL): |PASS\n)`)

func (p *part) handleLine(line string) {
	var e event
	if json.Unmarshal([]byte(line), &e) != nil || e.Action == "" {
		e = event{Output: line}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.Action == "start" || e.Action == "run" {
		p.runs[e.name] = &run{record: record{Part: p.name, name: e.name}, parent: p.parentLocked(e.name), began: e.Time}
	}
	r := cmp.Or(p.runs[e.name], p.parentLocked(e.name))
	switch {
	case r == nil:
		p.other.WriteString(e.Output)
		fmt.Fprint(p.out, e.Output)
	case e.Action == "output" && !verboseLine.MatchString(e.Output):
		r.output.WriteString(e.Output)
	case r.name != e.name:
	case e.Action == "pause", e.Key == admit.WaitingAttr:
		if !r.waiting {
			r.Elapsed += e.Time.Sub(r.began)
		}
		r.waiting = true
	case e.Action == "cont":
		r.began, r.waiting = e.Time, false
	case e.Key == admit.ClusterAttr:
		r.began, r.waiting, r.dirs = e.Time, false, append(r.dirs, e.Value)
	case e.Action == passed, e.Action == failed, e.Action == skipped:
		p.endLocked(r, e.Action, e.Time)
	}
}

// parentLocked returns the test or package that contains a test. The name of a subtest may itself contain slashes.
func (p *part) parentLocked(n name) *run {
	for n.Test != "" {
		n.Test = n.Test[:max(0, strings.LastIndex(n.Test, "/"))]
		if r := p.runs[n]; r != nil {
			return r
		}
	}
	return nil
}

func (p *part) endLocked(r *run, result string, now time.Time) {
	// After a panic or a timeout, the tests that were running get no event.
	for _, child := range p.runs {
		if child.parent == r && child.waiting && child.output.Len() == 0 {
			delete(p.runs, child.name)
		} else if child.parent == r {
			p.endLocked(child, failed, now)
		}
	}
	delete(p.runs, r.name)
	r.Result, r.Cluster = result, len(r.dirs) > 0
	r.Elapsed += now.Sub(r.began)
	if r.parent != nil {
		r.parent.CPU += r.CPU
		r.parent.Shared += r.Shared
	}
	output := r.output.String()
	// Only a test's log is indented. Other lines may come from any goroutine, and explain another test's failure.
	for line := range strings.Lines(output) {
		if result != failed && r.parent != nil && !strings.HasPrefix(line, "    ") {
			r.parent.output.WriteString(line)
		}
	}
	switch {
	case result == failed && r.Test != "":
		fmt.Fprintf(p.out, "--- FAIL: %s (%.2fs)\n%s", r.Test, r.Elapsed.Seconds(), output)
		r.fail(output)
	case result == failed:
		fmt.Fprint(p.out, output)
		r.fail(output)
	case result == skipped:
		r.Output = lastLine(output)
	case r.Test == "":
		fmt.Fprintln(p.out, lastLine(output))
	}
	p.err = cmp.Or(p.err, p.log.Encode(r.record))
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return strings.TrimSpace(text[strings.LastIndex(text, "\n")+1:])
}

// ownerOf finds the test whose cluster a process mentions, or else the package whose test program it is.
func (p *part) ownerOf(pid int) (owner name) {
	words := describe(pid)
	program, _, _ := strings.Cut(words, "\x00")
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.runs {
		for _, dir := range r.dirs {
			if strings.Contains(words, dir+"/") {
				return r.name
			}
		}
		_, dir, _ := strings.Cut(r.Package, "/") // go test puts it into PWD
		if path.Base(program) == path.Base(r.Package)+".test" && strings.Contains(words, "/"+dir+"\x00") {
			owner = name{Package: r.Package}
		}
	}
	return owner
}

// charge adds processor time to its owners. That of a test program is divided among the tests that are running in it.
func (p *part) charge(used map[name]time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for owner, cpu := range used {
		r := cmp.Or(p.runs[owner], p.parentLocked(owner))
		if r == nil {
			continue
		}
		active := p.activeLocked(r)
		if len(active) == 0 || owner.Test != "" {
			active = []*run{r}
		}
		share := cpu / time.Duration(len(active))
		for _, test := range active {
			test.CPU += share
			if len(active) > 1 {
				test.Shared += share
			}
		}
	}
}

// activeLocked returns the tests of a package that wait neither for their turn nor for subtests.
func (p *part) activeLocked(pkg *run) (active []*run) {
	parents := map[*run]bool{}
	for _, r := range p.runs {
		parents[r.parent] = true
	}
	for _, r := range p.runs {
		if r.Package == pkg.Package && !r.waiting && !parents[r] {
			active = append(active, r)
		}
	}
	return active
}

// finish records the part itself.
func (p *part) finish(ok bool, elapsed, cpu time.Duration) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := record{Part: p.name, Result: passed, Elapsed: elapsed, CPU: cpu}
	if !ok {
		r.fail(p.other.String())
	}
	return cmp.Or(p.err, p.log.Encode(r))
}
