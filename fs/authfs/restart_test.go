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

func TestHalfADocumentIsNotCommittedAtARestart(t *testing.T) {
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
	s.Want(`exec 3>policy; echo first >&3`, "")
	s.Restart()
	s.Want(`cat policy; echo second >&3; exec 3>&-; cat policy`, "old\nfirst\nsecond")
}
