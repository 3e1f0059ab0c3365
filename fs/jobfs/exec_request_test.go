package jobfs

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestExecRequests(t *testing.T) {
	for request, want := range map[string][]string{
		"\uFEFF" + `{ "command": ["cat"], "stdin": null }` + "\r\n": {"cat"},
		`{ "ls"; }`: {"/bin/sh", "-c", `{ "ls"; }`},
		"true":      {"/bin/sh", "-c", "true"},
	} {
		if e, framed, err := parseExec([]byte(request)); !slices.Equal(e.GetCommand(), want) || framed != (len(want) == 1) {
			t.Errorf("%q: got %v, %t, %v", request, e, framed, err)
		}
	}
	for request, want := range map[string]string{
		`{"command":"ls"}`: `"command" must be an array`, `{"command":["cat"],"input":""}`: `unknown field "input"`,
		`{}`: `no "command"`, `{"command":["ls"],}`: "invalid JSON",
	} {
		if _, _, err := parseExec([]byte(request)); !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", request, err, want)
		}
	}
}

func TestRequestsNameAProgram(t *testing.T) {
	request := []byte(`{"command":["ls"],"program":"proxy"}`)
	if e, _, err := parseExec(request); e.GetProgram() != "proxy" {
		t.Errorf("exec: got %v, %v", e, err)
	}
	if s, err := parseSessionStart(request); s.GetProgram() != "proxy" {
		t.Errorf("session: got %v, %v", s, err)
	}
}

func FuzzExecRequest(f *testing.F) {
	f.Add(`{"command":["cat"],"stdin":"AA=="}`)
	f.Fuzz(func(t *testing.T, request string) {
		if e, _, err := parseExec([]byte(request)); !errors.Is(err, dc.Invalid) && len(e.GetCommand()) == 0 {
			t.Errorf("no command, and %v", err)
		}
	})
}
