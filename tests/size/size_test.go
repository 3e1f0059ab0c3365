package size

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

var (
	files     = flag.Int("files", 0, "the number of small files; 0 skips the test")
	megabytes = flag.Int("megabytes", 0, "the size of all large files together, in MiB")
)

func TestLargeClusterLosesNothing(t *testing.T) {
	if *files == 0 {
		t.Skip("run it with make soak-size")
	}
	data := dataset{trees: (*files + treeFiles - 1) / treeFiles, large: (*megabytes<<20 + largeBytes - 1) / largeBytes}
	// A node's two disks get up to half full, so an empty node is far enough behind to be given blocks.
	c := newCluster(t, data.large*largeBytes+256<<20)
	c.step("start three nodes", func() {
		for node := 1; node <= 3; node++ {
			c.add(node)
		}
		c.awaitGroups()
	})
	c.step("write the large files", func() { data.writeLarge(c, 1) })
	c.step("make the small files", func() { data.makeTrees(c, 1) })

	writers := []*writer{startWriter(c, 1), startWriter(c, 2)}
	c.step("lose a disk of n2", func() { loseDisk(c, 2) })
	c.step("replace n3 by n4", func() { replaceNode(c, 3, 4) })
	c.step("gain n5", func() { gainNode(c, 5) })
	c.step("move the oldest files to a new group", func() { moveOldest(c, *files/20) })
	for _, w := range writers {
		w.stop()
		t.Logf("n%d: %d writes were acknowledged, %d failed, and the longest took %v",
			w.node, len(w.acknowledged), w.failed, w.longest.Round(time.Millisecond))
	}

	// The newest node reads, since it has nothing in its caches.
	c.step("read the acknowledged writes", func() {
		for _, w := range writers {
			w.verify(c, 5)
		}
	})
	c.step("read the large files", func() { data.verifyLarge(c, 5) })
	c.step("list the small files, and read some", func() { data.verifyTrees(c, 5) })
	c.step("dcctl data check --read", func() { checkData(c) })
	c.step("dcctl group check", func() { t.Log(c.mustDcctl(1, "group", "check")) })
	t.Log(c.mustDcctl(1, "data", "groups"))
}

// loseDisk destroys a disk under its daemon, and gives the node an empty one.
func loseDisk(c *cluster, node int) {
	c.t.Log(c.mustDcctl(node, "disk", "ls"))
	disk := c.path(node, "disk")
	c.must(os.Rename(disk, disk+".lost"))
	c.must(os.RemoveAll(disk + ".lost"))
	c.awaitDcctl(node, "disk", "rm", disk) // refused until the node has noticed
	c.must(os.Mkdir(disk, 0o755))
	c.mustDcctl(node, "disk", "add", disk)
	c.awaitBlocks()
}

// replaceNode destroys a node while it leads the files' group.
func replaceNode(c *cluster, old, fresh int) {
	c.awaitDcctl(1, "group", "move", "data/0", "--leader", nodeName(old))
	leads := regexp.MustCompile(`(?m)^data/0 +\w+ +data +` + nodeName(old) + " ")
	c.await("the new leader", func() error {
		if out, err := c.dcctl(1, "status"); !leads.MatchString(out) {
			return fmt.Errorf("the status is %s: %v", out, err)
		}
		return nil
	})
	c.stop(old, syscall.SIGKILL)
	c.erase(old)
	c.awaitDcctl(1, "node", "rm", nodeName(old))
	c.add(fresh)
	c.awaitGroups()
	c.awaitBlocks()
}

// gainNode adds a node, and waits until balancing has given it blocks and has ended.
func gainNode(c *cluster, node int) {
	c.add(node)
	c.await("blocks on the new node", func() error {
		status, err := c.blocks()
		if err != nil {
			return err
		}
		for _, store := range status.Stores {
			if store.Name == nodeName(node) && store.Used > int64(status.Bytes/3) {
				return nil
			}
		}
		return fmt.Errorf("the status is %v", status)
	})
	c.awaitGroups()
	c.awaitBlocks()
}

// moveOldest splits files off slot 0 and moves them. Both groups then refer to the blocks of the cloned tree.
func moveOldest(c *cluster, files int) {
	c.mustDcctl(1, "data", "planner", "off") // or it would even out the groups during the checks
	c.mustDcctl(1, "data", "spread", "--groups", "2")
	slot := strings.TrimSpace(c.mustDcctl(1, "data", "split", "0", fmt.Sprint(files)))
	c.mustDcctl(1, "data", "move", slot, "data/1")
	c.awaitGroups()
	c.awaitBlocks()
}

// onlyLeftovers matches a report of nothing but copies that no block's row names. Nodes delete those within an hour.
var onlyLeftovers = regexp.MustCompile(`^(surplus\tblock \w+\tn\d has a surplus copy\n)+$`)

func checkData(c *cluster) {
	check := c.command(1, "data", "check", "--read")
	check.Stderr = c.t.Output()
	out, err := check.Output()
	c.t.Logf("%s", out)
	if err != nil || len(out) > 0 && !onlyLeftovers.Match(out) {
		c.t.Errorf("the check has found more than leftovers: %v", err)
	}
}
