package survive

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
)

const (
	codingNodes = 7
	// At this rate, coding a file takes much longer than noticing that it has begun.
	codingRate     = "8M"
	codedFileBytes = 48<<20 - 12345
)

// A codedCluster has a directory with one file for each pair of nodes that was killed.
type codedCluster struct {
	*daemons.Cluster
	originals string       // a local directory with the files' contents
	names     []string     // of the directories
	warm      map[int]bool // the nodes that have read or written a file since they started
}

func TestCodedFilesSurviveEachPair(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("it runs seven daemons, and needs root")
	}
	t.Parallel()
	flags := func(int) []string { return []string{"--cache", "0", "--repair-rate", codingRate} }
	cfg := daemons.Config{
		Scale: binaries.Fast, Bin: os.Getenv("DC_SURVIVE_BIN"), Nodes: codingNodes, Replicas: 5, Flags: flags,
	}
	c := &codedCluster{Cluster: cfg.Start(t), originals: t.TempDir(), warm: map[int]bool{}}
	long := os.Getenv("DC_LONG") != ""
	for a := 1; a <= codingNodes; a++ {
		for b := a + 1; b <= codingNodes; b++ {
			if long || b == 2 {
				c.survivePair(a, b)
			}
		}
	}
	c.awaitNoLeak(long)
	c.compare(c.coldNode(), c.names...)
}

// survivePair kills two nodes while a new file is being coded, and again when that is done.
func (c *codedCluster) survivePair(a, b int) {
	name := fmt.Sprintf("pair-%d%d", a, b)
	reader := c.coldNode(a, b)
	c.write(a, name)
	c.awaitExtents(reader, name, "three copies", func(all []daemons.Extent) bool {
		return !slices.ContainsFunc(all, func(e daemons.Extent) bool { return len(e.Nodes) < 3 })
	})
	c.sh(a, `echo 'code 4+2 after 0s' > $1/.dc/ctl`, name)
	c.awaitExtents(reader, name, "a coded block", func(all []daemons.Extent) bool { return countCoded(all) > 0 })
	// Five nodes cannot code a block, so what is left to do now was left when the two died.
	left := c.readWithout(a, b, reader, name)
	if !slices.ContainsFunc(left, awaitsCode) {
		c.T.Fatalf("coding was over before n%d and n%d were killed; lower codingRate", a, b)
	}

	c.awaitExtents(reader, name, "all blocks to be coded", func(all []daemons.Extent) bool {
		return !slices.ContainsFunc(all, awaitsCode)
	})
	c.readWithout(a, b, c.coldNode(a, b), name)
}

func isCoded(e daemons.Extent) bool { return e.Code == "4+2" && !slices.Contains(e.Nodes, "-") }

func awaitsCode(e daemons.Extent) bool { return !isCoded(e) && e.Bytes >= file.MinCodedBytes }

func countCoded(all []daemons.Extent) int {
	return len(all) - len(slices.DeleteFunc(slices.Clone(all), isCoded))
}

// coldNode returns a node without any block in its memory. If there is none, it restarts one.
func (c *codedCluster) coldNode(except ...int) (node int) {
	for i := range codingNodes {
		if n := 1 + (i+len(c.names))%codingNodes; !slices.Contains(except, n) && (node == 0 || c.warm[node]) {
			node = n
		}
	}
	if c.warm[node] {
		start := c.Kill(node)
		start()
		c.warm[node] = false
	}
	c.awaitHealthy()
	return node
}

func (c *codedCluster) awaitHealthy() {
	c.AwaitWhole()
	c.Await("the groups to survive two failures", func() error {
		st := &dcpb.AdminStatusReply{}
		out, err := c.Dcctl(1, "status", "--json")
		if protojson.Unmarshal([]byte(out), st) != nil || st.GetTolerance().GetFailures() < 2 {
			return fmt.Errorf("%v, %v", st.GetTolerance(), err)
		}
		return nil
	})
}

// sh runs a script in a node's /dc/data until it succeeds.
func (c *codedCluster) sh(node int, script string, args ...string) (out string) {
	args = append([]string{"-ec", "cd " + c.data(node) + "; " + script, "sh"}, args...)
	c.Await(script, func() (err error) {
		out, err = c.Run("sh", args...)
		return err
	})
	return out
}

func (c *codedCluster) data(node int) string { return daemons.Mount(c.Dir, node) + "/data" }

func (c *codedCluster) write(node int, name string) {
	content, original := make([]byte, codedFileBytes), filepath.Join(c.originals, name)
	_, _ = rand.NewChaCha8([32]byte{byte(len(c.names))}).Read(content)
	must(c.T, os.WriteFile(original, content, 0o600))
	c.sh(node, `mkdir -p $1; dd if="$2" of=$1/file bs=4M conv=fsync`, name, original)
	c.names, c.warm[node] = append(c.names, name), true
}

func (c *codedCluster) extents(node int, name string) []daemons.Extent {
	return daemons.Extents(c.sh(node, "cat $1/.dc/pieces/file", name))
}

func (c *codedCluster) awaitExtents(node int, name, what string, good func([]daemons.Extent) bool) {
	c.Await(what, func() error {
		if all := c.extents(node, name); !good(all) {
			return fmt.Errorf("%s is in %v", name, all)
		}
		return nil
	})
}

// readWithout reads the first file and the named one while two nodes are dead. It returns the latter's extents.
func (c *codedCluster) readWithout(a, b, reader int, name string) []daemons.Extent {
	start := c.Kill(a, b)
	c.warm[a], c.warm[b] = false, false
	all := c.extents(reader, name) // which also waits for a leader
	c.compare(reader, slices.Compact([]string{name, c.names[0]})...)
	c.T.Logf("n%d has read without n%d and n%d; %d of %d blocks were coded", reader, a, b, countCoded(all), len(all))
	start()
	return all
}

// compare reads files once. No read may fail.
func (c *codedCluster) compare(node int, names ...string) {
	c.warm[node] = true
	for _, name := range names {
		c.sh(node, "test -f $1/file", name) // the mount may be new
		if _, err := c.Run("cmp", filepath.Join(c.originals, name), c.data(node)+"/"+name+"/file"); err != nil {
			c.T.Fatalf("n%d: %v\n%v\n%s", node, err, c.extents(node, name), c.sh(node, "cat ../.dc/errors"))
		}
	}
}

// awaitNoLeak waits until the stores have only what the files need. A node deletes surplus pieces no sooner than
// file.KeepFetched after its start, so without collect it is enough that `dcctl data check` names each of them.
func (c *codedCluster) awaitNoLeak(collect bool) {
	c.awaitHealthy()
	records := map[string]int{} // by block
	small := 0                  // bytes in blocks that keep their copies; a slow writer flushes more of those
	for _, name := range c.names {
		for _, e := range c.extents(1, name) {
			records[e.Block] = len(e.Nodes)
			if e.Code == "" {
				small += e.Bytes
			}
		}
	}
	total := float64(len(c.names) * codedFileBytes)
	maxRatio := 1.52 + 1.5*float64(small)/total
	c.Await("the stores to have only what the files need", func() error {
		report, err := c.Dcctl(1, "data", "check", fmt.Sprint("--repair=", collect))
		surplus := strings.Count("\n"+report, "\nsurplus\t")
		if err != nil && (collect || surplus == 0 || surplus != strings.Count(report, "\n")) {
			return err
		}
		st, err := c.DataStatus(1)
		if err != nil {
			return err
		}
		leaked, ratio := -surplus, 0.0
		for _, n := range records {
			leaked -= n
		}
		for _, s := range st.Stores {
			leaked += int(s.Blocks)
			ratio += float64(s.Used) / total
		}
		if leaked != 0 || surplus == 0 && ratio > maxRatio {
			return fmt.Errorf("%d records too many, and %.3f bytes for each byte: %v", leaked, ratio, st)
		}
		c.T.Logf("the stores have %.3f bytes for each byte, with %d surplus records", ratio, surplus)
		return nil
	})
}
