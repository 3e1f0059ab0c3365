package build

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"missingos/ctl/internal/resumable"
)

func neverGone() bool { return false }

func TestALinkOutlivesItsSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		task, sent, sessions := resumable.New(), make([]byte, 2<<20), 0
		_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
		go func() {
			_, _ = io.Copy(resumable.Writer{To: task}, &resumable.Reader{From: task})
			time.Sleep(10 * resumable.Timeout) // a step without output
			_ = task.Put(&resumable.Packet{Exited: true})
		}()
		session := func(ctx context.Context, _ []string, stdin io.Reader, stdout, _ io.Writer) (int, error) {
			if sessions++; sessions%3 == 0 {
				return 0, syscall.ENOENT
			}
			ctx, stop := context.WithTimeout(ctx, 2*resumable.Timeout)
			defer stop()
			go func() {
				defer stop()
				_, _ = io.WriteString(stdout, greeting)
				_ = task.Carry(io.LimitReader(stdin, 1<<20), stdout)
			}()
			<-ctx.Done()
			return 0, syscall.EIO
		}
		var got bytes.Buffer
		err := Link{session, neverGone}.Run(t.Context(), bytes.NewReader(sent), &got, io.Discard)
		if err != nil || !bytes.Equal(got.Bytes(), sent) {
			t.Errorf("got %d of %d bytes: %v", got.Len(), len(sent), err)
		}
	})
}

func TestALinkGivesUpOnATaskThatItCannotReach(t *testing.T) {
	for gone, want := range map[bool]time.Duration{true: 0, false: resumable.Timeout} {
		synctest.Test(t, func(t *testing.T) {
			session := func(context.Context, []string, io.Reader, io.Writer, io.Writer) (int, error) {
				return 0, syscall.EIO
			}
			began := time.Now()
			err := Link{session, func() bool { return gone }}.Run(t.Context(), nil, io.Discard, io.Discard)
			if !errors.Is(err, syscall.EIO) || time.Since(began).Round(time.Second) != want {
				t.Errorf("got %v after %v, want %v", err, time.Since(began), want)
			}
		})
	}
}

func TestALinkUsesOneSessionOfATaskOfTheLastRelease(t *testing.T) {
	session := func(_ context.Context, command []string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
		if !slices.Contains(command, "enter") {
			fmt.Fprintln(stderr, `dcctl: "relay" is no process of a build`)
			return 1, nil
		}
		_, err := io.Copy(stdout, stdin)
		return 0, err
	}
	var got strings.Builder
	err := Link{session, neverGone}.Run(t.Context(), strings.NewReader("request"), &got, io.Discard)
	if err != nil || got.String() != "request" {
		t.Errorf("got %q, %v", got.String(), err)
	}
}
