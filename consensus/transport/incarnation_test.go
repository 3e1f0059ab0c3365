package transport

import (
	"testing"

	"github.com/hashicorp/raft"
)

func FuzzParseServerID(f *testing.F) {
	for _, seed := range []string{"n3", "n3.9f", "n3.ffffffffffffffff", "n3.", "n3.0", ".1", "n3.1.2", ""} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, id string) {
		n, i := ParseServerID(raft.ServerID(id))
		if n == 0 {
			return
		}
		if n2, i2 := ParseServerID(ServerID(n, i)); n2 != n || i2 != i {
			t.Errorf("%q is %s, %x, and after a round trip %s, %x", id, n, i, n2, i2)
		}
	})
}

// The ids are stored in logs and snapshots, and the bare one is what earlier versions read.
func TestServerIDsKeepTheirForm(t *testing.T) {
	for want, i := range map[raft.ServerID]Incarnation{"n12": 0, "n12.9f": 0x9f} {
		if got := ServerID(12, i); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if n, got := ParseServerID(want); n != 12 || got != i {
			t.Errorf("%q is %s, %x", want, n, got)
		}
	}
}
