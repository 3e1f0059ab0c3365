package daemons

import (
	"fmt"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"missingos/tests/internal/netns"
)

// A Fault happens to a node, and is over when Do returns. The cluster may take longer to recover.
type Fault struct {
	Name string
	Do   func(c *Cluster, node int, r *rand.Rand)
}

// The faults. A node's lease is 10 s, and its tasks are killed after about 8.
var (
	QuickKill  = Fault{"killed and restarted at once", restart(syscall.SIGKILL, 0, 0.5)}
	LongKill   = Fault{"killed and restarted late", restart(syscall.SIGKILL, 6, 16)}
	Restart    = Fault{"stopped and restarted", restart(syscall.SIGTERM, 0, 2)}
	ShortPause = Fault{"paused briefly", pause(2, 6)}
	LongPause  = Fault{"paused beyond its lease", pause(11, 17)}
	ShortCut   = Fault{"cut off briefly", cutOff(2, 6)}
	LongCut    = Fault{"cut off beyond its lease", cutOff(11, 17)}
	NoCallsIn  = Fault{"able to call the others, but not to be called", firewall("input")}
	NoCallsOut = Fault{"able to be called, but not to call the others", firewall("output")}
	Full       = Fault{"filled", func(c *Cluster, node int, r *rand.Rand) {
		defer c.fill(node, []int64{0, 10 << 20}[r.IntN(2)])()
		c.Last(r, 6, 12)
	}}
	AllFull = Fault{"filled, and so are the others", func(c *Cluster, _ int, r *rand.Rand) {
		for node := 1; node <= c.Size(); node++ {
			defer c.fill(node, 100<<20)()
		}
		c.Last(r, 4, 8)
	}}
	// The next two need [Cluster.AddStores].
	DiskMissing = Fault{"without one of its disks for a while", func(c *Cluster, node int, r *rand.Rand) {
		c.unplugStore(node)
		c.Last(r, 2, 6)
		c.plugStore(node)
		c.awaitStore(node, "ok")
	}}
	DiskReplaced = Fault{"given an empty disk for one that is lost", func(c *Cluster, node int, r *rand.Rand) {
		c.unplugStore(node)
		c.Last(r, 2, 6)
		c.changeStore(node, "rm")
		c.must(os.RemoveAll(c.path(node, "device", "blocks")))
		c.plugStore(node)
		c.changeStore(node, "add")
	}}
	AllKilled = Fault{"killed, and so are the others", func(c *Cluster, _ int, _ *rand.Rand) {
		for node := 1; node <= c.Size(); node++ {
			c.signal(node, syscall.SIGKILL)
		}
		for node := 1; node <= c.Size(); node++ {
			c.stop(node, syscall.SIGKILL)
			c.start(node)
		}
	}}
)

// Kill kills daemons at the same moment. They stay down until the returned function starts them.
func (c *Cluster) Kill(nodes ...int) (start func()) { return c.end(syscall.SIGKILL, nodes) }

// Stop is [Cluster.Kill] for an orderly and final stop.
func (c *Cluster) Stop(nodes ...int) (start func()) { return c.end(syscall.SIGINT, nodes) }

// Terminate is [Cluster.Kill] for the stop of a planned restart.
func (c *Cluster) Terminate(nodes ...int) (start func()) { return c.end(syscall.SIGTERM, nodes) }

// Pause stops daemons with SIGSTOP, until the returned function is called.
func (c *Cluster) Pause(nodes ...int) (resume func()) {
	signalAll := func(sig syscall.Signal) {
		for _, node := range nodes {
			c.signal(node, sig)
		}
	}
	signalAll(syscall.SIGSTOP)
	return func() { signalAll(syscall.SIGCONT) }
}

// FillAll leaves no node space for new files, until the returned function is called.
func (c *Cluster) FillAll() (free func()) {
	var undo []func()
	for node := 1; node <= c.Size(); node++ {
		undo = append(undo, c.fill(node, 641<<20)) // the reserve, the headroom and 1 MiB
	}
	return func() {
		for _, free := range undo {
			free()
		}
	}
}

func (c *Cluster) end(sig syscall.Signal, nodes []int) (start func()) {
	for _, node := range nodes {
		c.signal(node, sig)
	}
	for _, node := range nodes {
		c.stop(node, sig)
	}
	return func() {
		for _, node := range nodes {
			c.start(node)
		}
	}
}

// Last waits for a random time between so many seconds, scaled like the daemons' timeouts.
func (c *Cluster) Last(r *rand.Rand, least, most float64) {
	time.Sleep(c.scale.Of(time.Duration((least + r.Float64()*(most-least)) * float64(time.Second))))
}

func restart(sig syscall.Signal, least, most float64) func(*Cluster, int, *rand.Rand) {
	return func(c *Cluster, node int, r *rand.Rand) {
		c.stop(node, sig)
		c.Last(r, least, most)
		c.start(node)
	}
}

func pause(least, most float64) func(*Cluster, int, *rand.Rand) {
	return func(c *Cluster, node int, r *rand.Rand) {
		c.signal(node, syscall.SIGSTOP)
		c.Last(r, least, most)
		c.signal(node, syscall.SIGCONT)
	}
}

func cutOff(least, most float64) func(*Cluster, int, *rand.Rand) {
	return func(c *Cluster, node int, r *rand.Rand) {
		heal := c.Cut(node)
		c.Last(r, least, most)
		heal()
	}
}

// Cut makes packets between a node and the other nodes vanish, until the returned function is called. Clients at the
// bridge still reach it.
func (c *Cluster) Cut(node int) (heal func()) {
	onEachLink := func(script string) {
		for other := 1; other <= c.Size(); other++ {
			if other != node {
				c.Nets[node].Sh(script, netns.Address(other))
				c.Nets[other].Sh(script, netns.Address(node))
			}
		}
	}
	onEachLink("ip neighbour replace %s dev eth0 lladdr 02:00:00:00:00:ff nud permanent")
	return func() { onEachLink("ip neighbour del %s dev eth0") }
}

// firewall drops the packets of the connections that a node accepts ("input") or makes ("output").
func firewall(hook string) func(*Cluster, int, *rand.Rand) {
	return func(c *Cluster, node int, r *rand.Rand) {
		c.Nets[node].Sh(`nft 'add table inet cut; add chain inet cut c { type filter hook %s priority 0; };
			add rule inet cut c %cifname eth0 tcp dport %d drop'`, hook, hook[0], port)
		c.Last(r, 4, 15)
		c.Nets[node].Sh("nft delete table inet cut")
	}
}

// fill shrinks a node's disk until so many bytes are free, which is much quicker than writing to it. The function that
// it returns undoes that.
func (c *Cluster) fill(node int, leave int64) (free func()) {
	disk := c.path(node, "disk")
	resize := func(bytes int64) error {
		return syscall.Mount("", disk, "", syscall.MS_REMOUNT, fmt.Sprint("size=", bytes))
	}
	c.Await("a smaller disk", func() error { // it is refused if the daemon has just written more than is to be left
		var st syscall.Statfs_t
		c.must(syscall.Statfs(disk, &st))
		return resize(int64(st.Blocks-st.Bfree)*st.Bsize + leave)
	})
	return func() { c.must(resize(diskBytes)) }
}
