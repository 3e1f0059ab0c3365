package linear

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestHistoriesThroughMounts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	d := startDaemons(t)
	name := fmt.Sprint("linear", os.Getpid())
	dir := func(n int, tree string) string { return filepath.Join(d.mount(n%len(d.up)+1), tree, name) }
	for _, tree := range []string{"kv", "lock"} {
		if err := os.Mkdir(dir(0, tree), 0o755); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir(0, tree)) })
	}
	load := Load{
		Clients: 6, Duration: 10 * time.Second, Pause: 10 * time.Millisecond, EmptyCreate: true,
		Table: func(n int) Table {
			if d.up[n%len(d.up)].Load() {
				return fileTable{dir(n, "kv")}
			}
			return nil
		},
		Locker: func(n int) Locker {
			if d.up[n%len(d.up)].Load() {
				return fileLocker{dir(n, "lock")}
			}
			return nil
		},
	}
	if long() {
		load.Duration = 3 * time.Minute
	}
	rows, locked := load.Run(t.Context(), d.trouble)
	rows.Check(t, Rows, minRowAnswers)
	locked.Check(t, Locks, minLockAnswers)
}
