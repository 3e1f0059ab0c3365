package valuefile

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A memoryStore is one value. Without readable it gives no data, as a worker does to a caller who may only write.
type memoryStore struct {
	Version
	readable bool
}

func (s *memoryStore) Get(_ context.Context, data bool) (Version, error) {
	switch {
	case !data:
		return Version{Revision: s.Revision, Size: s.Size}, nil
	case !s.readable:
		return Version{}, dc.Denied
	}
	return s.Version, nil
}

func (s *memoryStore) Put(_ context.Context, c Change) (dc.Revision, error) {
	if c.IfRevision != 0 && c.IfRevision != s.Revision {
		return 0, dc.Conflict
	}
	data := c.Apply(s.Data)
	s.Version = Version{Revision: s.Revision + 1, Size: int64(len(data)), Data: data}
	return s.Revision, nil
}

func (*memoryStore) Remove(context.Context, dc.Revision) error                    { return dc.Unsupported }
func (*memoryStore) HoldReaders(context.Context, *client.Replacement, bool) error { return nil }
func (*memoryStore) CheckSize(int64) error                                        { return nil }

func TestAReplacementIsNotMixedWithAnotherIfItCannotBeUndone(t *testing.T) {
	for name, readable := range map[string]bool{"truncation committed first": true, "old value unreadable": false} {
		t.Run(name, func(t *testing.T) {
			ctx, store := t.Context(), &memoryStore{Version{Revision: 1, Size: 3, Data: []byte("old")}, readable}
			open := func(m *Mount) *Handle {
				v, _ := store.Get(ctx, false)
				return m.Open(ctx, "f", store, unix.O_WRONLY|unix.O_TRUNC, v)
			}
			write := func(h *Handle, text string, offset int64) {
				if _, err := h.Write(ctx, []byte(text), offset); err != nil {
					t.Fatal(err)
				}
			}
			here := &Mount{}
			ours := open(here)
			if readable { // an append commits the truncation of a descriptor that was opened long ago
				ours.openedAt = ours.openedAt.Add(-2 * dc.MaxReplaceIdle)
				write(here.Open(ctx, "f", store, unix.O_WRONLY|unix.O_APPEND, Version{}), "log", 0)
			}
			write(ours, "aa", 0)
			write(open(&Mount{}), "bbbbbb", 0)
			write(ours, "aa", 2)
			if got := string(store.Data); got != "aaaa" {
				t.Errorf("the value is %q, want aaaa", got)
			}
		})
	}
}
