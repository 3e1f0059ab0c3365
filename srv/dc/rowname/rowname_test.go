package rowname

import (
	"path"
	"strings"
	"testing"

	"missingos/srv/dc"
)

// The policy compares paths by components, so no key may give a path outside its table or among its control files.
func FuzzPath(f *testing.F) {
	for _, key := range []string{"a/b", "../other/x", ".dc/ctl", "a/./b", "%2E", "a\x00"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		got := Path("t", key)
		if !strings.HasPrefix(path.Clean(got)+"/", "kv/t/") || strings.Contains(got+"/", "/.dc/") {
			t.Errorf("Path(t, %q) = %q", key, got)
		}
	})
}

func FuzzLockTable(f *testing.F) {
	f.Add(uint64(7), "a/b", "a/c")
	f.Fuzz(func(t *testing.T, table uint64, key, other string) {
		name := dc.RowLock(table, key, true)
		if got, ok := LockTable(name, key); key != "" && (!ok || got != table) {
			t.Errorf("LockTable(%q, %q) = %d, %v", name, key, got, ok)
		}
		if _, ok := LockTable(name, other); ok && other != key {
			t.Errorf("%q passes as the key of the lock of %q", other, key)
		}
	})
}
