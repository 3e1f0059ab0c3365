package ctl

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
	"strings"

	"missingos/ctl/internal/mounted"
	"missingos/srv/dc/lazyregexp"
)

// This file has the JSON of commands that otherwise print lines of a file as they are.

// printLine prints a line without its newline, or with --json the object that stands for it.
func printLine[T any](env *Env, line string, object T) error {
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(object)
	}
	_, err := io.WriteString(env.Stdout, line+"\n")
	return err
}

type nameJSON struct {
	Name string `json:"name"`
}

// A textJSON is a sentence for people, whose form may change.
type textJSON struct {
	Text string `json:"text"`
}

// An errorJSON is a line of /dc/.dc/errors.
type errorJSON struct {
	Time    string `json:"time,omitzero"`
	Command string `json:"command,omitzero"`
	PID     int    `json:"pid,omitzero"`
	Text    string `json:"text"`
}

func errorObject(line string) errorJSON {
	f := mounted.ParseFailure(line)
	pid, _ := strconv.Atoi(f.Thread)
	return errorJSON{Time: f.Time, Command: f.Command, PID: pid, Text: f.Text}
}

// A planJSON is a line of the answer of jobs/plan. Only one that places a task has Task and Node.
type planJSON struct {
	Task *int   `json:"task,omitzero"`
	Node string `json:"node,omitzero"`
	Text string `json:"text"`
}

var placementLine = lazyregexp.New(`^task (\d+) on (\S+)$`)

func planObject(line string) planJSON {
	m := placementLine.FindStringSubmatch(line)
	if m == nil {
		return planJSON{Text: line}
	}
	task, _ := strconv.Atoi(m[1])
	return planJSON{Task: &task, Node: m[2], Text: line}
}

// A lockJSON is a line of /dc/lock/.dc/locks.
type lockJSON struct {
	Path    string `json:"path"`
	State   string `json:"state"`
	Mode    string `json:"mode"`
	Node    string `json:"node"`
	PID     int    `json:"pid"`
	Command string `json:"command"`
	Fence   uint64 `json:"fence"`
	Since   string `json:"since"`
}

func lockObject(line string) lockJSON {
	var c [8]string
	copy(c[:], strings.Split(line, "\t"))
	pid, _ := strconv.Atoi(c[4])
	fence, _ := strconv.ParseUint(c[6], 10, 64)
	return lockJSON{Path: c[0], State: c[1], Mode: c[2], Node: c[3], PID: pid, Command: c[5], Fence: fence, Since: c[7]}
}

// A logJSON is a line of a job's log. Task is a string, as in `compose logs`.
type logJSON struct {
	Task string `json:"task"`
	Line string `json:"line"`
}

func logObject(line string) logJSON {
	task, line, _ := strings.Cut(line, "| ")
	return logJSON{Task: task, Line: line}
}

// A jsonLines is a writer that prints an object for each whole line.
type jsonLines[T any] struct {
	to     io.Writer
	object func(line string) T
	rest   []byte
}

func (j *jsonLines[T]) Write(text []byte) (int, error) {
	var out bytes.Buffer
	for line := range bytes.Lines(text) {
		line, ended := bytes.CutSuffix(line, []byte("\n"))
		j.rest = append(j.rest, line...)
		if ended {
			_ = json.NewEncoder(&out).Encode(j.object(string(j.rest))) // a buffer does not fail
			j.rest = j.rest[:0]
		}
	}
	_, err := out.WriteTo(j.to)
	return len(text), err
}
