package ctl

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

func TestInputThatEndsAfterASignalWasSentFails(t *testing.T) {
	if os.Getenv("DC_TEST_SIGNALS") == "" { // the signals must not reach other tests
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "DC_TEST_SIGNALS=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	if !deliverSignals() {
		t.Skip("needs a build without cgo")
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	w.Close()
	for i := range 300 {
		sent := []syscall.Signal{0, syscall.SIGINT, syscall.SIGTERM}[i%3]
		ctx, stop := SignalContext()
		if err := syscall.Kill(os.Getpid(), sent); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadAll(interruptible(ctx, r)); (err != nil) != (sent != 0) {
			t.Fatalf("after signal %d the input ends with %v", sent, err)
		}
		stop()
	}
}

func TestWholeInputPassesEverythingOfInputThatEnds(t *testing.T) {
	for _, text := range []string{"", "a\nb", strings.Repeat("x\n", maxHeldBytes/2+1)} {
		if got, err := io.ReadAll(wholeInput(strings.NewReader(text))); string(got) != text || err != nil {
			t.Errorf("got %d bytes and %v, want %d", len(got), err, len(text))
		}
	}
}
