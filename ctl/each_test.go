package ctl

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

func TestManyNodesAreSpreadOverSpecsThatRelease011Accepts(t *testing.T) {
	names, err := (&eachOptions{nodes: "n[1-20000], n7|db,"}).named()
	if err != nil || len(names) != 20001 {
		t.Fatal(len(names), err)
	}
	var got []string
	for _, constraints := range constraintsByJob([]string{"rack!=r1"}, names) {
		text, _ := json.Marshal(shellSpec{
			Type: "each", Command: []string{"true"}, CPU: "0.01", Memory: "256M", Constraints: constraints,
		})
		sub, err := jobspec.Read(text, func() error { return dc.Unsupported })
		if err != nil {
			t.Fatal(err)
		}
		got = slices.AppendSeq(got, sub.Spec.Constraints[1].Alternatives())
	}
	if !slices.Equal(got, names) {
		t.Errorf("the specs name %d nodes, want %d", len(got), len(names))
	}
}

func TestAPipeIsReadWholeAndConsumedOnlyIfItOverflows(t *testing.T) {
	for _, size := range []int{1, 200_000, 3_000_000} {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		want := make([]byte, size)
		rand.Read(want)
		go func() {
			defer w.Close()
			for part := range slices.Chunk(want, 2049) { // which leaves the pipe's pages half empty
				_, _ = w.Write(part)
			}
		}()
		var got, chunk []byte
		for source := openInput(r); err == nil; got = append(got, chunk...) {
			chunk, err = readChunk(t.Context(), source, 70_000)
		}
		left, _ := io.ReadAll(r)
		if !errors.Is(err, io.EOF) || !bytes.Equal(got, want) || bytes.Equal(left, want) != (size < peekBytes) {
			t.Errorf("of %d bytes, %d are read and %d left: %v", size, len(got), len(left), err)
		}
	}
}

func TestResultsComeFromPsOnRelease011(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"wait": "failed\n", "tasks/2/stdout": "out", "tasks/2/stderr": "",
		"ps": "# task state node pid attempt version ready exit started reason\n2 failed n2 - 1 1 false 7 - no go\n",
	} {
		path := filepath.Join(dir, name)
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}
	var got taskResult
	err := errors.Join(readResults(dir, func(r *taskResult) bool { got = *r; return true }), got.load())
	if err != nil || got.Node != "n2" || *got.Exit != 7 || got.Reason != "no go" || string(got.Stdout.Data) != "out" {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestEstimate(t *testing.T) {
	if got := estimate(10, 30, time.Minute) + estimate(0, 30, time.Minute); got != ", ETA 3m0s" {
		t.Errorf("got %q", got)
	}
}
