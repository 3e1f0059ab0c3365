package datafs_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

// racedClones lets another node act between the checks of a clone and its command, and counts shared bytes.
type racedClones struct {
	datafs.Service
	meanwhile func()
	shared    atomic.Int64
}

func (s *racedClones) Clone(ctx context.Context, c file.Clone) (int64, file.Attr, error) {
	s.meanwhile()
	n, attr, err := s.Service.Clone(ctx, c)
	s.shared.Add(n)
	return n, attr, err
}

// Shared blocks that are not on disk must not take the place of bytes that may be.
func TestACloneThatAWriteOvertakesSharesNoUnsyncedBlocks(t *testing.T) {
	const half = 64 << 10
	whole := pattern(2 * half)
	for _, tt := range []struct{ name, source, target, changed, content string }{
		{"the target gets bytes", whole, "", "/target", "synced"},
		{"the source grows", whole[:half], whole[1:], "/source", whole},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := datatest.New(t, 3, datatest.Groups(1))
			other := mount(t, c, 2)
			s := &racedClones{Service: c.Client(1)}
			s.meanwhile = sync.OnceFunc(func() { write(t, other+tt.changed, tt.content) })
			dir := mountOf(t, s, 1)
			write(t, dir+"/source", tt.source)
			write(t, dir+"/target", tt.target)
			from, to := open(t, dir+"/source", unix.O_RDONLY, 0), open(t, dir+"/target", unix.O_WRONLY, 0)
			n, err := unix.CopyFileRange(from, nil, to, nil, len(tt.source), 0)
			check(t, err)
			check(t, unix.Fsync(to))
			if n != len(tt.source) || s.shared.Load() != 0 {
				t.Errorf("%d of %d bytes were copied, and %d shared", n, len(tt.source), s.shared.Load())
			}
			wantContent(t, other+"/target", tt.source+tt.target[min(n, len(tt.target)):])
		})
	}
}
