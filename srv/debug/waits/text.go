package waits

import (
	"fmt"
	"strings"

	"missingos/srv/dc/ranges"
	"missingos/srv/proc"
)

// Text returns the content of /dc/debug/JOB/waits.
func (r *Report) Text() (text []byte) {
	for _, c := range r.Deadlocks {
		text = fmt.Appendf(text, "deadlock: %s\n", c)
	}
	for _, c := range r.Suspects {
		text = fmt.Appendf(text, "suspect: %s\n", c)
	}
	for _, w := range r.Waits {
		text = fmt.Appendln(text, w)
	}
	for _, reason := range r.Incomplete {
		text = fmt.Appendf(text, "# incomplete: %s\n", proc.Escape(reason))
	}
	for _, m := range r.Missing {
		text = fmt.Appendf(text, "# no answer from: %s", m.Node)
		if len(m.Tasks) > 0 {
			text = fmt.Appendf(text, " (tasks %s)", ranges.Numbers(m.Tasks))
		}
		text = append(text, '\n')
	}
	return text
}

func (c Cycle) String() string {
	steps := make([]string, len(c))
	for i, w := range c {
		if w.Peer != nil {
			steps[i] = fmt.Sprintf("%s waits for socket %s to %s", w.brief(), w.Object, w.Peer.brief())
		} else {
			steps[i] = fmt.Sprintf("%s waits for %s held by %s", w.brief(), w.target(), w.Holders[0].brief())
		}
	}
	return strings.Join(steps, "; ")
}

func (w Wait) String() string {
	line := fmt.Sprintf("%s: %s", w.Process, w.Kind)
	if w.Object != "" {
		line += " " + w.target()
	}
	if w.Mode != "" {
		line += " (" + w.Mode + ")"
	}
	separator := " held by "
	for _, h := range w.Holders {
		line, separator = line+separator+h.String(), ", "
	}
	if w.MoreHolders > 0 {
		line += fmt.Sprintf(" and %d more", w.MoreHolders)
	}
	if w.Peer != nil {
		line += " to " + w.Peer.String()
	}
	return line
}

func (w Wait) target() string {
	switch {
	case w.Range == nil:
		return w.Object
	case w.Range.End == nil:
		return fmt.Sprintf("%s bytes %d-", w.Object, w.Range.Start)
	}
	return fmt.Sprintf("%s bytes %d-%d", w.Object, w.Range.Start, *w.Range.End)
}

func (p Process) String() string {
	place := p.Node
	if p.Task != nil {
		place = p.brief()
	}
	if p.Command == "" {
		return fmt.Sprintf("%s pid %d", place, p.PID)
	}
	return fmt.Sprintf("%s pid %d (%s)", place, p.PID, p.Command)
}

// brief names a process of a task by that task.
func (p Process) brief() string {
	switch {
	case p.Task == nil:
		return p.String()
	case p.Job == "":
		return fmt.Sprintf("task %d on %s", *p.Task, p.Node)
	}
	return fmt.Sprintf("job %s task %d on %s", p.Job, *p.Task, p.Node)
}
