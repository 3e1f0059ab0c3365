package dbindex

import (
	"bytes"
	"testing"
)

func lmdbHeader(format uint32, mutexes ...int) (h Header) {
	native.PutUint32(h[:], lmdbMagic)
	native.PutUint32(h[4:], format)
	for _, at := range mutexes {
		native.PutUint32(h[at+mutexKindAt:], 0x90)
	}
	return h
}

func TestLayoutsOfLMDB(t *testing.T) {
	for _, tt := range []struct {
		format                  uint32
		readers, writer, commit int
	}{{0x10001, 8, 64, 48}, {0x10001, 8, 128, 56}, {0x2c2f6002, 24, 64, 8}, {0x2cd82002, 24, 128, 8}} {
		for _, mutex := range []int{tt.readers, tt.writer} {
			h := lmdbHeader(tt.format, tt.readers, tt.writer)
			want := h
			if native.PutUint32(h[mutex:], 1<<30); !h.Movable() || h.Held() != 0 {
				t.Errorf("%v: the mutex at %d counts as held by a dead thread", tt, mutex)
			}
			if native.PutUint32(h[mutex:], 42); h.Held() == 0 {
				t.Errorf("%v: the mutex at %d counts as free", tt, mutex)
			}
			native.PutUint64(want[tt.commit:], 7)
			if h.Repair(7, 0); h != want {
				t.Errorf("%v: the repair gives %x, want %x", tt, h, want)
			}
		}
	}
	for _, h := range []Header{
		lmdbHeader(0x10001), lmdbHeader(0x10003, 8, 64), lmdbHeader(1, 8, 64), lmdbHeader(0x10002, 24, 64),
	} {
		if h.Movable() {
			t.Errorf("%x counts as a known layout", h)
		}
	}
}

func TestAHeldMutexComesBackFromAnotherConnection(t *testing.T) {
	for _, tt := range []struct{ kind, awaited uint32 }{{0x90, 42 | mutexWaiters}, {0x80, 2}} {
		h := lmdbHeader(0x10001, 8, 64)
		native.PutUint32(h[64+mutexKindAt:], tt.kind)
		native.PutUint32(h[64:], tt.awaited)
		want := h
		if h.Adopt(0, Writer); h.Held() != Writer || h.Awaited() != 0 || h.word(64) == 42 {
			t.Errorf("%x: the other connection sees %x", tt, h.word(64))
		}
		h.Repair(7, Writer)
		if h.Adopt(Writer, 0); h != want || h.Awaited() != Writer {
			t.Errorf("%x: the holder sees %x, want %x", tt, h, want)
		}
	}
}

func FuzzIndex(f *testing.F) {
	seed := lmdbHeader(0x10001, 8, 64)
	f.Add(append(seed[:], "01234567pid\x00"...), uint32(5))
	f.Fuzz(func(t *testing.T, pages []byte, number uint32) {
		var h Header
		copy(h[:], pages)
		if KeeperOf(pages) != "" && (h.Is(LMDB) || h.Is(SQLite)) {
			t.Errorf("%x is an index and %s", pages, KeeperOf(pages))
		}
		commit, _, _ := h.Meta()
		if h.Repair(commit, 0); h.Held() != 0 {
			t.Errorf("%x is locked after its repair", h)
		}
		tag, back := Tag(number%Tags), bytes.Clone(pages)
		tag.Translate(0, back)
		if tag.Translate(0, back); !bytes.Equal(back, pages) {
			t.Errorf("there and back gives %x, want %x", back, pages)
		}
	})
}
