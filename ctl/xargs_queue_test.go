package ctl

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// startReading gives a run of echo on a mount that is a plain directory.
func startReading(t *testing.T, mount string, input io.Reader, perTask, maxTasks int) *xargsRun {
	t.Helper()
	template, err := newCommandTemplate([]string{"echo"}, mount, perTask > 1)
	if err != nil {
		t.Fatal(err)
	}
	r := &xargsRun{
		xargsOptions: &xargsOptions{perTask: perTask}, env: &Env{Stdin: input, Stderr: io.Discard},
		area: scratchArea{mount, "data"}, template: template, queue: newTaskQueue(),
	}
	r.queue.setMaxTasks(maxTasks)
	go r.readTasks(t.Context())
	return r
}

type endlessInput string

func (line endlessInput) Read(p []byte) (int, error) { return copy(p, line), nil }

func TestXargsReadsAheadOfItsOutputOnlySoFar(t *testing.T) {
	q := startReading(t, "/dc", endlessInput("y\n"), 1, 10).queue
	for printed := range 3 {
		q.release(printed)
		if s, err := q.await(t.Context(), func(s queueStatus) bool { return s.full }); s.count != printed+10 {
			t.Fatalf("with %d tasks printed it has read %d: %v", printed, s.count, err)
		}
	}
}

func TestXargsDoesNotWaitForTheLineAfterABatch(t *testing.T) {
	input, producer := io.Pipe()
	defer producer.Close()
	q := startReading(t, "/dc", input, 2, 10).queue
	fmt.Fprint(producer, "a\nb\n")
	if err := q.gather(t.Context()); err != nil || len(q.task(0).items) != 2 {
		t.Fatalf("got %v, %v", q.status(), err)
	}
}

func TestXargsResumesOnlyARunWithItsInput(t *testing.T) {
	for _, c := range []struct {
		input        string
		ended, of012 bool
		want         bool
	}{
		{input: "a\nb\n", want: true},
		{input: "a\nb\nc\n", want: true},
		{input: "a\n"},
		{input: "a\nx\nc\n"},
		{input: "a\nb\n", ended: true, want: true},
		{input: "a\nb\nc\n", ended: true},
		{input: "a\nb\n", of012: true, want: true},
		{input: "a\nb\nc\n", of012: true},
	} {
		r := startReading(t, t.TempDir(), strings.NewReader(c.input), 1, 10)
		digest := fmt.Sprintf("%.12x", sha256.Sum256([]byte(`["echo" "{}"] "" 1 1:a 1:b`)))
		kind := fmt.Sprintf("xargs-of_%.12x", sha256.Sum256(r.commandText()))
		state := fmt.Sprintf(`{"Printed":1,"Input":{"Tasks":2,"Digest":%q,"Ended":%v}}`, digest, c.ended)
		if c.of012 {
			kind, state = "xargs-"+digest, `{"Printed":1}`
		}
		dir := filepath.Join(r.area.mount, r.area.newName(kind))
		r.resume = true
		err := errors.Join(os.MkdirAll(r.area.mount+"/jobs/new", 0o700), os.MkdirAll(dir, 0o700),
			os.WriteFile(dir+"/state.json", []byte(state), 0o600), r.openState(t.Context()))
		if err != nil {
			t.Fatal(err)
		}
		if got := r.state.dir.named == dir; got != c.want || r.queue.status().first != r.state.Printed {
			t.Errorf("%+v: resumed is %v, with the queue at %+v", c, got, r.queue.status())
		}
		r.state.dir.lock.Close()
	}
}
