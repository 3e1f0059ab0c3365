package synth

import (
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// slowRequest has written a request to a clone file whose commit takes three seconds, and counts the commits.
func slowRequest(t *testing.T, answer Source) (h *cloneHandle, commits *int) {
	commits = new(int)
	file := Clone("slow", CloneSpec{Usage: "usage\n", Commit: func(ctx context.Context, _ []byte) (Source, error) {
		*commits++
		select {
		case <-ctx.Done():
			return nil, dc.Errorf(dc.Unavailable, "", "", "it may have taken effect")
		case <-time.After(3 * time.Second):
			return answer, nil
		}
	}})
	opened, err := file.Open(t.Context(), uint32(os.O_RDWR))
	if err != nil {
		t.Fatal(err)
	}
	h = opened.(*cloneHandle)
	t.Cleanup(h.Release)
	if _, err := h.Write(t.Context(), []byte("request"), 0); err != nil {
		t.Fatal(err)
	}
	return h, commits
}

// readWithSignal reads as a thread that gets a signal after some time, but is not asked to stop.
func readWithSignal(h *cloneHandle, after time.Duration) (string, error) {
	interrupt, header := make(chan struct{}), &fuse.InHeader{}
	header.Pid = uint32(os.Getpid())
	defer time.AfterFunc(after, func() { close(interrupt) }).Stop()
	ctx, done := NewDoor(1, nil).Context(interrupt, header, 0)
	defer done()
	buf := make([]byte, 100)
	n, err := h.Read(ctx, buf, 0)
	return string(buf[:n]), err
}

func TestAStraySignalDoesNotEndTheCommitOfARequest(t *testing.T) {
	for _, after := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			h, commits := slowRequest(t, Bytes([]byte("answer")))
			text, err := readWithSignal(h, after)
			if dc.KindOf(err) == dc.Interrupted { // Go and Python repeat the call
				text, err = readWithSignal(h, time.Hour)
			}
			if text != "answer" || err != nil || *commits != 1 {
				t.Errorf("with a signal after %s: got %q, %v after %d commits", after, text, err, *commits)
			}
		})
	}
}

func TestASignalDuringTheCommitStillEndsTheWaitForTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := slowRequest(t, Pages(func(ctx context.Context) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		if text, err := readWithSignal(h, time.Second); dc.KindOf(err) != dc.Interrupted {
			t.Errorf("got %q, %v", text, err)
		}
	})
}

func TestTheReadAfterAnInterruptedCommitFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, commits := slowRequest(t, Bytes([]byte("answer")))
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if _, err := h.Read(ctx, make([]byte, 100), 0); err == nil {
			t.Fatal("the read was not interrupted")
		}
		if text, err := readWithSignal(h, time.Hour); !errors.Is(err, dc.Unavailable) || *commits != 1 {
			t.Errorf("the next read gives %q, %v after %d commits", text, err, *commits)
		}
		if _, err := h.Write(t.Context(), []byte("again"), 0); err != nil {
			t.Fatal(err)
		}
		if text, err := readWithSignal(h, time.Hour); text != "answer" || err != nil {
			t.Errorf("a new request gives %q, %v", text, err)
		}
	})
}
