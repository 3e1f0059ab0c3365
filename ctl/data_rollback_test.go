package ctl

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
)

// An error that wraps context.Canceled is not printed.
func TestAnInterruptedRollbackSaysThatItMayBeUnfinished(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := awaitRollback(ctx, &Env{Stderr: io.Discard}, t.TempDir(), nil)
	if err == nil || errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "unfinished") {
		t.Errorf("got %v, want a warning that is printed", err)
	}
}
