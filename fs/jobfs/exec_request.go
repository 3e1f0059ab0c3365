package jobfs

import (
	"bytes"
	"context"
	"encoding/json"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/work"
)

// parseExec reads what is written to a task's exec: a JSON object (framed), or else a line for the shell.
func parseExec(request []byte) (e *work.Exec, framed bool, err error) {
	if request, err = strict.Text(request); err != nil {
		return nil, false, dc.Wrap(err, "exec", "")
	}
	// The shell's `{ "ls"; }` needs its space, and is not valid JSON.
	text := bytes.TrimSpace(request)
	if !bytes.HasPrefix(text, []byte(`{"`)) && !(bytes.HasPrefix(text, []byte("{")) && json.Valid(text)) {
		return &work.Exec{Command: []string{"/bin/sh", "-c", string(request)}}, false, nil
	}
	r, err := strict.JSON[struct {
		Command []string              `json:"command"`
		Stdin   strict.OrNull[[]byte] `json:"stdin"`
		Program string                `json:"program"`
	}](text)
	if err == nil && len(r.Command) == 0 {
		err = dc.Errorf(dc.Invalid, "", "", `no "command"`)
	}
	return &work.Exec{Command: r.Command, Stdin: r.Stdin.Value, Program: r.Program}, true, dc.Wrap(err, "exec", "")
}

// screenExec refuses only what stays JSON whatever follows. Any other text is a command for the shell.
func screenExec(_ context.Context, lines []byte) error {
	if !bytes.HasPrefix(bytes.TrimSpace(lines), []byte(`{"`)) {
		return nil
	}
	_, _, err := parseExec(lines)
	return strict.OnlyFinal(err)
}
