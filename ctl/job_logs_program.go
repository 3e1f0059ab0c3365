package ctl

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// missingLines begins the note in a job's log that some lines were lost. They may have been any program's.
const missingLines = "[lines may be missing from this log here"

// programNames are those of all kept versions of a job, since its log has the lines of earlier ones too.
type programNames struct {
	dir   string
	read  []string // versions
	names []string
}

func (n *programNames) refresh() error {
	versions, err := os.ReadDir(n.dir + "/versions")
	if err != nil {
		return err
	}
	for _, v := range versions {
		if slices.Contains(n.read, v.Name()) {
			continue
		}
		text, err := os.ReadFile(n.dir + "/versions/" + v.Name())
		if os.IsNotExist(err) {
			continue
		} else if err != nil {
			return err
		}
		n.read = append(n.read, v.Name())
		if spec, err := jobspec.ParseKept(text, false); err == nil { // else it is of sbatch, and has no programs
			for _, p := range spec.Programs {
				n.names = append(n.names, p.Name)
			}
		}
	}
	return nil
}

func (n *programNames) check(job, program string) error {
	all := slices.Compact(slices.Sorted(slices.Values(append([]string{jobspec.CommandName}, n.names...))))
	if !slices.Contains(all, program) {
		return fmt.Errorf("job %s has no program %q; it has: %s", job, program, strings.Join(all, ", "))
	}
	return nil
}

// A programLines is a writer that passes on the lines of one program, without their prefix `NAME| `.
type programLines struct {
	to       io.Writer
	program  string
	all      *programNames
	numbered bool // each line begins with `TASK| `, which stays
	rest     []byte
}

func (p *programLines) Write(text []byte) (int, error) {
	var out []byte
	for part := range bytes.Lines(text) {
		if p.rest = append(p.rest, part...); bytes.HasSuffix(part, []byte("\n")) {
			out, p.rest = p.appendLine(out, p.rest), p.rest[:0]
		}
	}
	_, err := p.to.Write(out)
	return len(text), err
}

// flush passes on a last line that has no newline.
func (p *programLines) flush() error {
	line := p.appendLine(nil, p.rest)
	p.rest = nil
	_, err := p.to.Write(line)
	return err
}

func (p *programLines) appendLine(out, line []byte) []byte {
	text := line
	if _, rest, found := bytes.Cut(line, []byte("| ")); p.numbered && found {
		text = rest
	}
	number, from := line[:len(line)-len(text)], jobspec.CommandName
	if name, rest, found := bytes.Cut(text, []byte("| ")); found && slices.Contains(p.all.names, string(name)) {
		from, text = string(name), rest
	} else if p.numbered && bytes.HasPrefix(text, []byte(missingLines)) {
		from = p.program
	}
	if from != p.program {
		return out
	}
	return append(append(out, number...), text...)
}

// selectProgram has l print only the lines of one program of the job in dir.
func (l *logs) selectProgram(dir, job, program string) error {
	l.programs = &programNames{dir: dir}
	if err := l.programs.refresh(); err != nil {
		return err
	}
	env := *l.env
	l.env, l.filter = &env, &programLines{to: env.Stdout, program: program, all: l.programs}
	switch {
	case len(l.names) == 1:
		l.filter.numbered, env.Stdout = true, l.filter
	case program == jobspec.CommandName:
		l.filter.to, env.Stderr = env.Stderr, l.filter
	default: // both of its streams are in the task's stderr
		l.names, env.Stdout = []string{"stderr"}, l.filter
	}
	return l.programs.check(job, program)
}
