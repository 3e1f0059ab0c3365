package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/node"
)

// Unless its clock is passed over, a leader that is a year ahead has its group refuse everybody else's changes for a year.
func TestOneNodesClockMayJump(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	var ahead [4]atomic.Int64
	option, data := mounted(t)
	c := Start(t, 3, option, Configure(func(cfg *node.Config) {
		i := cfg.Dir[len(cfg.Dir)-1] - '0'
		cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead[i].Load())).Round(0) }
	}))
	files := map[string][]byte{}
	allWrite := func(when string) {
		t.Helper()
		for i := 1; i <= 3; i++ {
			name := fmt.Sprint(when, " on ", i)
			files[name] = make([]byte, 10_000*i)
			if err := os.WriteFile(filepath.Join(data(i), name), files[name], 0o644); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(data(i), "../lock", name), nil, 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	allWrite("at first")
	for i := 1; i <= 3; i++ { // one of them leads; each is started once with its clock ahead, and has its time agreed on by then
		c.Stop(i)
		ahead[i].Store(int64(year))
		c.Restart(i)
		for deadline := time.Now().Add(patience); time.Until(time.UnixMilli(c.Client(i).Clock())) > time.Minute; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("node %d keeps its own time", i)
			}
		}
		c.WaitWhole()
		allWrite(fmt.Sprint(i, " started ahead"))
		ahead[i].Store(0)
	}
	leader := c.leaderOf(t, "data/0")
	for _, by := range []time.Duration{year, -year, 0} {
		ahead[leader].Store(int64(by))
		allWrite(fmt.Sprint("the leader off by ", by))
	}
	sameTree(t, data(2), files)
}
