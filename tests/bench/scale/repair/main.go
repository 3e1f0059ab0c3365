// Command repair measures the replication manager of one data group with many nodes and many blocks. The manager and
// the state machine are the real ones. The state is in memory, there is no Raft, and the nodes answer at once.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	peers         = 16 // of each writer
	peerStep      = 7  // between the ids of those
	blocksPerNode = 10
	churnBlocks   = 40_000
	churnFor      = 4500 * time.Millisecond
	timeout       = 2 * time.Minute
)

var nodeCounts = []int{200, 2000, 20_000}

func main() {
	fmt.Printf("A new leader repairs 1%% of the nodes and counts %d blocks a node\n", blocksPerNode)
	byNodes(recovery)
	fmt.Printf("\n%v of churn, %d blocks, one node dies\n", churnFor, churnBlocks)
	byNodes(churn)
	fmt.Println("\nFrom a node's death to the first copy, 2000 nodes")
	fmt.Printf("%8s %14s %14s\n", "blocks", "new leader", "settled leader")
	for _, blocks := range []int{10_000, 100_000, 500_000} {
		c := newCluster(2000, blocks)
		c.kill(2000 - peers*peerStep) // it has blocks only of the last writers, which a new leader reads last
		c.Elect()
		elected := c.firstCopy()
		c.waitRepaired()
		c.kill(1000)
		fmt.Printf("%8d %13.2fs %13.2fs\n", blocks, elected.Seconds(), c.firstCopy().Seconds())
		c.Group.Close()
	}
}

func byNodes(run func(nodes int) (firstCopy, cpu time.Duration)) {
	fmt.Printf("%8s %11s %9s %7s\n", "nodes", "first copy", "CPU", "growth")
	var before time.Duration
	for _, nodes := range nodeCounts {
		first, cpu := run(nodes)
		growth := "-"
		if before > 0 {
			growth = fmt.Sprintf("%.1fx", float64(cpu)/float64(before))
		}
		fmt.Printf("%8d %10.2fs %8.3fs %7s\n", nodes, first.Seconds(), cpu.Seconds(), growth)
		before = cpu
	}
}

func recovery(nodes int) (firstCopy, cpu time.Duration) {
	c := newCluster(nodes, nodes*blocksPerNode)
	defer c.Group.Close()
	for n := 100; n <= nodes; n += 100 {
		c.kill(dc.NodeID(n))
	}
	runtime.GC()
	c.killed, cpu = time.Now(), cpuTime()
	c.Elect()
	c.waitRepaired()
	// Status lists all nodes, so asking for it often would be most of what is measured.
	for pause := time.Duration(nodes) * 50 * time.Microsecond; c.Status().GetCountedMs() == 0; {
		time.Sleep(pause)
	}
	return c.firstCopy(), cpuTime() - cpu
}

// churn has 1% of the nodes go down or come back each second, and 10% report new free space.
func churn(nodes int) (firstCopy, cpu time.Duration) {
	const steps = 10 // a second
	c := newCluster(nodes, churnBlocks)
	defer c.Group.Close()
	runtime.GC()
	cpu = cpuTime()
	c.Elect()
	down := map[dc.NodeID]bool{}
	for step := range int(churnFor * steps / time.Second) {
		if step == steps {
			c.kill(1)
		}
		for i := range nodes / 10 / steps {
			m := member(dc.NodeID(2 + rand.IntN(nodes-1)))
			if (step+i)%10 == 0 {
				down[m.Node] = !down[m.Node]
			}
			m.Up, m.Store.Used = !down[m.Node], rand.Int64N(dc.GiB)
			c.Say(m)
		}
		time.Sleep(time.Second / steps)
	}
	return c.firstCopy(), cpuTime() - cpu
}

type cluster struct {
	*datatest.Hollow
	blocksOn map[dc.NodeID][]file.BlockID
	dead     []dc.NodeID

	mu     sync.Mutex
	wanted map[file.BlockID]bool // the blocks of the nodes killed since the last first copy
	killed time.Time
	copied time.Time
}

// member puts the nodes into three zones, with racks of 40.
func member(n dc.NodeID) data.Member {
	m := datatest.HollowMember(n)
	m.Zone, m.Rack = fmt.Sprint(n%3), fmt.Sprint(n/120)
	return m
}

// newCluster has every node write equally many blocks, to itself and two of its peers.
func newCluster(nodes, blocks int) *cluster {
	c := &cluster{blocksOn: map[dc.NodeID][]file.BlockID{}, wanted: map[file.BlockID]bool{}}
	cfg := datatest.HollowConfig{Fetch: c.fetch}
	for n := range nodes {
		cfg.Members = append(cfg.Members, member(dc.NodeID(n+1)))
	}
	c.Hollow = datatest.NewHollow(cfg)
	err := c.Commit(blocks, func(i int) (file.BlockID, []dc.NodeID) {
		writer, first := i*nodes/blocks, rand.IntN(peers)
		id, on := file.BlockID{Node: uint32(writer + 1), Boot: 1, Seq: uint64(i)}, []dc.NodeID{dc.NodeID(writer + 1)}
		for _, peer := range []int{first, (first + 1 + rand.IntN(peers-1)) % peers} {
			on = append(on, dc.NodeID((writer+nodes-peerStep*(peer+1))%nodes+1))
		}
		for _, n := range on {
			c.blocksOn[n] = append(c.blocksOn[n], id)
		}
		return id, on
	})
	if err != nil {
		log.Fatal(err)
	}
	return c
}

func (c *cluster) fetch(_ context.Context, _ dc.NodeID, blocks []file.Fetch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.copied.IsZero() && slices.ContainsFunc(blocks, func(b file.Fetch) bool { return c.wanted[b.Block] }) {
		c.copied = time.Now()
	}
	return nil
}

func (c *cluster) kill(n dc.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.copied.IsZero() {
		clear(c.wanted)
	}
	for _, id := range c.blocksOn[n] {
		c.wanted[id] = true
	}
	c.dead, c.killed, c.copied = append(c.dead, n), time.Now(), time.Time{}
	c.Say(data.Member{Node: n, Dead: true})
}

// firstCopy waits for the first copy after the last kill, and tells how long that took.
func (c *cluster) firstCopy() (took time.Duration) {
	wait("the first copy", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		took = c.copied.Sub(c.killed)
		return !c.copied.IsZero()
	})
	return took
}

func (c *cluster) waitRepaired() {
	for _, n := range c.dead {
		for _, id := range c.blocksOn[n] {
			wait("the repair of "+id.String(), func() bool { return !slices.Contains(c.Holders(id), n) })
		}
	}
}

func wait(what string, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > timeout {
			log.Fatalf("waited %v for %s", timeout, what)
		}
	}
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		log.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
