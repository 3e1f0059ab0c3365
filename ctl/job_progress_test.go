package ctl

import (
	"context"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestTheDeadlineOfAServiceBeginsWhenItHasANode(t *testing.T) {
	const deadline = time.Second
	dir := t.TempDir()
	write := func(name, text string) {
		err := errors.Join(os.WriteFile(dir+"/new", []byte(text), 0o644), os.Rename(dir+"/new", dir+"/"+name))
		if err != nil {
			t.Error(err)
		}
	}
	if err := unix.Mkfifo(dir+"/wait", 0o644); err != nil {
		t.Fatal(err)
	}
	wait, err := os.OpenFile(dir+"/wait", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer wait.Close()
	const status = `{"type":"service","phase":"running","update":"done","desired":1,"problem":"not-ready",`
	write("spec.yaml", "{name: s, type: service, command: sleep 9, update: {deadline: 1s}}")
	write("status.json", status+`"pending":1}`)
	// Each look also reads the file why. As a named pipe, it lets the test follow the looks.
	if err := unix.Mkfifo(dir+"/why", 0o644); err != nil {
		t.Fatal(err)
	}
	lastWaiting := make(chan time.Time, 1)
	go func() {
		var before, last time.Time
		for look := range 8 {
			why, _ := os.OpenFile(dir+"/why", os.O_WRONLY, 0)
			if before, last = last, time.Now(); look == 7 {
				write("status.json", status+`"running":1}`)
				write("why", "")
				lastWaiting <- before
			} else if err := errors.Join(os.Remove(dir+"/why"), unix.Mkfifo(dir+"/why", 0o644)); err != nil {
				t.Error(err)
			}
			why.Close()
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err = showProgress(ctx, &Env{Stderr: io.Discard}, dir)
	if err != exitError(exitJobFailed) {
		t.Fatal(err)
	}
	if waited := time.Since(<-lastWaiting); waited < deadline {
		t.Errorf("it gave up %v after the task had waited for a node", waited)
	}
}
