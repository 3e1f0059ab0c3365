package newtree

import (
	"path/filepath"
	"regexp"
	"testing"
	"testing/synctest"

	"missingos/srv/node"
	"missingos/srv/tree"
	"missingos/tests/cluster"
)

// Of four nodes, one has no replica of meta.
func TestEveryNodeLogsThatItLostMeta(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		toys := map[string]*toy{"n1": {}, "n2": {}, "n3": {}, "n4": {}}
		c := cluster.Start(t, len(toys), cluster.Configure(func(cfg *node.Config) {
			cfg.ExtraTrees = []tree.Tree{toys[filepath.Base(cfg.Dir)].tree()}
		}))
		c.WaitWhole()
		for i := range len(toys) {
			c.Isolate(i + 1)
		}
		for _, line := range []string{`quorum lost.*groups=\S*meta`, `quorum restored.*groups=\S*meta`} {
			for _, y := range toys {
				await(t, "meta", func() string { return regexp.MustCompile(line).FindString(y.logged()) })
			}
			c.Heal()
		}
	})
}
