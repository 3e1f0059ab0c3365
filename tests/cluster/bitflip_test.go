package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"missingos/consensus"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

// flipBits changes, in place, one bit of each occurrence of text in the files that match the pattern, or of the middle
// of each file if text is empty. It returns how many bits it changed.
func flipBits(t *testing.T, pattern, text string) (flipped int) {
	t.Helper()
	names, _ := filepath.Glob(pattern)
	for _, name := range names {
		content, err := os.ReadFile(name)
		f, opened := os.OpenFile(name, os.O_WRONLY, 0)
		if err = errors.Join(err, opened); err != nil {
			t.Fatal(err)
		}
		for at := range content {
			if text == "" && at == len(content)/2 || text != "" && bytes.HasPrefix(content[at:], []byte(text)) {
				_, written := f.WriteAt([]byte{content[at] ^ 1}, int64(at))
				err = errors.Join(err, written)
				flipped++
			}
		}
		if err = errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	return flipped
}

// metaFiles is the pattern of files of node i's state of the meta group.
func (c *Cluster) metaFiles(i int, pattern string) string {
	return filepath.Join(c.nodes[i-1].dir, "groups", dc.MetaGroup.String(), "shard", pattern)
}

// waitRebuilt waits until node i has quarantined a state of the meta group, and has the right one. It clears the
// quarantine.
func (c *Cluster) waitRebuilt(t *testing.T, i int) {
	t.Helper()
	aside := filepath.Join(c.nodes[i-1].dir, "aside")
	c.Wait("the damaged state to be quarantined", func(*dcpb.MetaStatusReply) string {
		if kept, _ := filepath.Glob(filepath.Join(aside, dc.MetaGroup.String()+"-*")); len(kept) == 0 {
			return "it is in use"
		}
		return ""
	})
	for _, x := range c.compare(t, 1, dc.MetaGroup).Replicas {
		if x.Differs {
			t.Errorf("after it was rebuilt: %v", x)
		}
	}
	if err := os.RemoveAll(aside); err != nil {
		t.Fatal(err)
	}
}

func TestALeaderThatReadsAFlippedBitIsRebuiltAndAnotherAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The scrub matters only if a loaded machine takes the lead from node 2 before the read.
		c := Start(t, 3, Configure(func(cfg *node.Config) { cfg.CompareEvery = 10 * time.Second }))
		c.put(t, 1, "precious")
		for i := range 60 { // the last page of an open table is a copy in memory, so the row must not be there
			c.put(t, 1, fmt.Sprintf("q%02d%098d", i, 0))
		}
		c.compare(t, 1, dc.MetaGroup) // so that every replica has applied the row
		c.Stop(2)                     // which writes it to a table
		c.Restart(2)
		c.WaitWhole()
		c.Wait("node 2 to lead", func(st *dcpb.MetaStatusReply) string {
			if st.Groups[0].Leader == 2 {
				return ""
			}
			return fmt.Sprint(c.Meta(2).MoveGroup(t.Context(), client.GroupMove{Group: "meta", Leader: "node2"}))
		})
		if flipBits(t, c.metaFiles(2, "*/*.sst"), "precious") == 0 {
			t.Fatal("no table has the row")
		}
		c.has(t, 2, "precious")
		c.put(t, 2, "later")
		c.waitRebuilt(t, 2)
	})
}

func TestFlippedBitsOfAnIdleReplicaAreFoundUnasked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Configure(func(cfg *node.Config) { cfg.CompareEvery = time.Second }))
		c.put(t, 1, "precious")
		c.compare(t, 1, dc.MetaGroup)
		for _, file := range []string{"*/*.sst", "*/CHECKPOINT", "CURRENT", "*/MANIFEST"} {
			running := file == "*/MANIFEST" // only a scrub reads it then
			if !running {
				c.Stop(2)
			}
			if flipBits(t, c.metaFiles(2, file), "") == 0 {
				t.Fatalf("there is no %s", file)
			}
			if !running {
				c.Restart(2)
			}
			c.has(t, 2, "precious")
			c.waitRebuilt(t, 2)
		}
	})
}

func TestAGroupReturnsWhenTheFilesOfAllItsReplicasAreIntactAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Configure(func(cfg *node.Config) { cfg.CompareEvery = 500 * time.Millisecond }))
		c.put(t, 1, "precious")
		c.compare(t, 1, dc.MetaGroup)
		marked := func(i int) bool { return consensus.MarkedWrong(c.metaFiles(i, "../raft")) }
		for i := 1; i <= 3; i++ {
			c.Isolate(i) // or the first would be rebuilt before the last has noticed
		}
		for i := 1; i <= 3; i++ {
			flipBits(t, c.metaFiles(i, "*/MANIFEST"), "Bdgr")
		}
		until(t, "all replicas to be marked", func() bool { return marked(1) && marked(2) && marked(3) })
		c.Stop(1) // the reason for the mark survives a restart
		for i := 1; i <= 3; i++ {
			flipBits(t, c.metaFiles(i, "*/MANIFEST"), "Cdgr")
		}
		until(t, "the running replicas to return", func() bool { return !marked(2) && !marked(3) })
		c.Stop(2)
		c.Stop(3)
		c.Restart(1)
		until(t, "the restarted replica to return", func() bool { return !marked(1) })
		c.Restart(2)
		c.Restart(3)
		c.WaitWhole()
		c.has(t, 3, "precious")
		c.put(t, 2, "later")
		for _, x := range c.compare(t, 1, dc.MetaGroup).Replicas {
			if x.Differs {
				t.Errorf("after the return: %v", x)
			}
		}
	})
}
