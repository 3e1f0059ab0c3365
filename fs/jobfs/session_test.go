package jobfs

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func startedSession() *sessionHandle {
	return &sessionHandle{
		task: task{job: &job{record: &work.Job{}}}, started: true,
		input: make(chan *session.Input, session.Window), writing: make(chan struct{}, 1),
	}
}

func TestSessionInputDoesNotDependOnHowItIsWritten(t *testing.T) {
	const text = "\uFEFF" + `{"stdin":"YQ=="}` + "\r\n\n" + `{"resize":{"rows":3},"eof":true}`
	for size := 1; size <= len(text); size++ {
		h := startedSession()
		for part := range slices.Chunk([]byte(text), size) {
			if _, err := h.Write(t.Context(), part, 0); err != nil {
				t.Fatal(size, err)
			}
		}
		if len(h.input) != 2 || string((<-h.input).Stdin) != "a" || (<-h.input).Resize.GetRows() != 3 {
			t.Errorf("writes of %d bytes gave other input", size)
		}
	}
}

func TestASessionTakesNoInputAfterAnError(t *testing.T) {
	for text, want := range map[string]string{
		`{"stdin":"!"}`: "base64", `{"resize":{"rows":70000}}`: "65535", `{"command":["ls"]}`: "unknown field",
		strings.Repeat(" ", maxSessionLineBytes+1): "limit", strings.Repeat("{}\n", session.Window+1): "does not read",
	} {
		synctest.Test(t, func(t *testing.T) {
			h := startedSession()
			for _, line := range []string{text, "{}\n"} {
				ctx, cancel := context.WithTimeout(t.Context(), dc.OpTimeout)
				defer cancel()
				if _, err := h.Write(ctx, []byte(line), 0); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("%.40q: got %v, want %s", line, err, want)
				}
			}
		})
	}
}

func FuzzSessionLine(f *testing.F) {
	f.Add(`{"command":["sh"],"terminal":{"rows":24,"columns":80},"term":"xterm"}`)
	f.Add(`{"stdin":"AA==","eof":true}`)
	f.Add(`{}`)
	f.Fuzz(func(t *testing.T, line string) {
		s, err := parseSessionStart([]byte(line))
		if !errors.Is(err, dc.Invalid) && len(s.GetCommand()) == 0 && !s.GetDebug() {
			t.Errorf("no command, and %v", err)
		}
		if in, err := parseSessionInput([]byte(line)); in == nil && !errors.Is(err, dc.Invalid) {
			t.Errorf("no input, and %v", err)
		}
	})
}
