package authfs_test

import (
	"context"
	"sync/atomic"
	"testing"

	"missingos/fs/authfs"
	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

func TestDocumentOfAKilledWriterIsNotCommitted(t *testing.T) {
	var content atomic.Pointer[[]byte]
	content.Store(new([]byte("old\n")))
	file := authfs.Document("auth/policy", authfs.DocumentSpec{
		Max: dc.KiB, Size: func(context.Context) int64 { return 0 },
		MayWrite: func(context.Context) error { return nil },
		Read:     func(context.Context) ([]byte, error) { return *content.Load(), nil },
		Commit:   func(_ context.Context, text []byte, _ bool) error { content.Store(&text); return nil },
	})
	s := restarttest.NewShell(t, "auth", func() synth.Dir {
		return synth.Static("auth", synth.Named{Name: "policy", Node: file})
	})
	s.Want(`{ sh -c 'exec 3>policy; echo half >&3; kill -9 $$'; } 2>/dev/null; cat policy`, "old")
	s.Want(`sh -c 'exec 3>policy; exit 129'; cat policy`, "old")
	s.Want(`exec 3>policy; echo half >&3`, "")
	s.Restart()
	s.Want(`sh -c 'echo more; exit 129' >&3; exec 3>&-; cat policy`, "old")
	// A process that only inherited the descriptor is no writer.
	s.Want(`exec 3>policy; echo new >&3; sh -c 'exit 129'; exec 3>&-; cat policy`, "new")
	// An earlier truncation does not remove a later content.
	s.Want(`exec 3>policy; echo newer >policy; exec 3>&-; cat policy`, "newer")
	s.Want(`: >policy; cat policy`, "")
}
