package driver

import (
	"context"
	"errors"
	"io"
	"testing"
)

func TestRunPipedGivesTheFirstCause(t *testing.T) {
	for _, tt := range []struct {
		script string
		feed   func(context.Context, io.Writer) error
		want   string
	}{
		{"echo full >&2; exit 1", func(_ context.Context, in io.Writer) error {
			_, err := in.Write(make([]byte, 2<<20))
			return err
		}, "full"},
		{"kill -9 $$", func(ctx context.Context, _ io.Writer) error {
			<-ctx.Done()
			return ctx.Err()
		}, "signal: killed"},
		{"kill -STOP $$", func(context.Context, io.Writer) error { return errors.New("unreadable") }, "unreadable"},
	} {
		_, err := RunPiped(t.Context(), []string{"/bin/sh", "-c", tt.script}, tt.feed)
		if err == nil || err.Error() != tt.want {
			t.Errorf("%s: got %v, want %s", tt.script, err, tt.want)
		}
	}
}
