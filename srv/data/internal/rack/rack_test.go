package rack

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/data/internal/pace"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	blockBytes = datatest.HollowBlockBytes
	diskBytes  = 0.8 * 16e12 // that are in use
	seek       = 8 * time.Millisecond
	onDisk     = blockBytes * time.Second / 200e6
	linkRate   = 1250e6
	onLink     = blockBytes * time.Second / linkRate
	userLoad   = 0.15 // the part of the time for which users' reads keep each disk busy
	peers      = 16   // of a writer
)

type shape struct {
	name         string
	nodes, disks int
}

var small, large = shape{"5 nodes with 8 disks", 5, 8}, shape{"100 nodes with 5 disks", 100, 5}

// A device serves requests in the order of their arrival.
type device struct {
	freeAt time.Time
	busy   time.Duration
}

func (d *device) serve(arrival time.Time, takes time.Duration) time.Time {
	if d.freeAt.Before(arrival) {
		d.freeAt = arrival
	}
	d.freeAt, d.busy = d.freeAt.Add(takes), d.busy+takes
	return d.freeAt
}

type machine struct {
	data.Member
	disks []device
	link  device // inbound
	peers []dc.NodeID
}

type rack struct {
	*datatest.Hollow
	shape
	t      *testing.T
	blocks int

	mu       sync.Mutex
	random   *rand.Rand
	machines []*machine // by id, from 1
	lost     map[file.BadCopy]bool
	copies   []time.Time     // when each was made
	reads    []time.Duration // of users
}

// newRack makes nodes that each have room for so many blocks.
func newRack(t *testing.T, s shape, room int) *rack {
	r := &rack{shape: s, t: t, random: rand.New(rand.NewPCG(1, 1)), machines: []*machine{nil}}
	r.lost = map[file.BadCopy]bool{}
	r.Hollow = datatest.NewHollow(datatest.HollowConfig{Fetch: r.fetch, Lost: r.isLost})
	t.Cleanup(r.Group.Close)
	for n := range s.nodes {
		m := r.add(room)
		for _, i := range r.random.Perm(s.nodes - 1)[:min(peers, s.nodes-1)] {
			m.peers = append(m.peers, dc.NodeID((n+1+i)%s.nodes+1))
		}
	}
	return r
}

func (r *rack) add(room int) *machine {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := &machine{Member: datatest.HollowMember(dc.NodeID(len(r.machines))), disks: make([]device, r.disks)}
	m.Store.Free, m.Rate = int64(room)*blockBytes, int64(r.disks)*pace.DiskRate
	r.machines = append(r.machines, m)
	r.Say(m.Member)
	return m
}

func blockID(i int) file.BlockID { return file.BlockID{Node: 1, Boot: 1, Seq: uint64(i + 1)} }

// write commits blocks as writers place them: on themselves and two peers. Unless with is 0, all are on that node.
func (r *rack) write(count int, with dc.NodeID) {
	err := r.Commit(count, func(i int) (file.BlockID, []dc.NodeID) {
		for {
			m := r.machines[1+r.random.IntN(r.nodes)]
			on := []dc.NodeID{m.Node, m.peers[r.random.IntN(len(m.peers))], m.peers[r.random.IntN(len(m.peers))]}
			if on[1] != on[2] && (with == 0 || slices.Contains(on, with)) {
				return blockID(r.blocks + i), on
			}
		}
	})
	if err != nil {
		r.t.Fatal(err)
	}
	r.blocks += count
}

// start elects a leader, and has the nodes report their rates. With users, those read blocks at random times.
func (r *rack) start(users bool) {
	var loops sync.WaitGroup
	r.t.Cleanup(loops.Wait)
	loops.Go(func() {
		for retry.Sleep(r.t.Context(), pace.Every) {
			r.reportRates()
		}
	})
	loops.Go(func() {
		for users && retry.Sleep(r.t.Context(), r.read()) {
		}
	})
	r.Elect()
	time.Sleep(10 * time.Second)
}

func (r *rack) reportRates() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.machines[1:] {
		load := pace.Load{Disks: r.disks, LinkRate: linkRate}
		for i := range m.disks {
			load.Busy += m.disks[i].busy.Seconds() / pace.Every.Seconds() / float64(r.disks)
			m.disks[i].busy = 0
		}
		m.Rate = pace.Next(m.Rate, load)
		r.Say(m.Member)
	}
}

// read is one read of a user. It returns the time until the next.
func (r *rack) read() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	disk := &r.machines[1+r.random.IntN(r.nodes)].disks[r.random.IntN(r.disks)]
	r.reads = append(r.reads, time.Until(disk.serve(time.Now(), seek+onDisk)))
	return 1 + time.Duration(r.random.ExpFloat64()*float64(seek+onDisk)/userLoad/float64(r.nodes*r.disks))
}

// p99 is that of the users' reads since the last call.
func (r *rack) p99() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	reads := r.reads
	r.reads = nil
	slices.Sort(reads)
	return reads[len(reads)*99/100]
}

// fetch does what a node does: it reads the blocks one after the other, and then syncs each disk that took some.
// The pieces that another is decoded from are read at the same time. Of a conversion only the writes take time.
func (r *rack) fetch(ctx context.Context, to dc.NodeID, blocks []file.Fetch) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	await := func(end time.Time) {
		r.mu.Unlock()
		defer r.mu.Lock()
		retry.Sleep(ctx, time.Until(end))
	}
	target, dirty := r.machines[to], map[int]time.Duration{}
	for _, b := range blocks {
		var read time.Time
		for _, n := range nodesOf(sourcesOf(b)) {
			if end := r.machines[n].disks[r.random.IntN(r.disks)].serve(time.Now(), seek+onDisk); end.After(read) {
				read = end
			}
		}
		await(read)
		await(target.link.serve(time.Now(), onLink*time.Duration(len(sourcesOf(b)))))
		dirty[r.random.IntN(r.disks)] += onDisk
	}
	var ends []time.Time
	for disk, takes := range dirty {
		ends = append(ends, target.disks[disk].serve(time.Now(), seek+takes))
	}
	await(slices.MaxFunc(ends, time.Time.Compare))
	for _, b := range blocks {
		delete(r.lost, file.BadCopy{Block: b.Block, Node: to})
		r.copies = append(r.copies, time.Now())
	}
	return ctx.Err()
}

func sourcesOf(b file.Fetch) []dc.NodeID {
	if len(b.From) == 0 || len(b.Deliver) > 0 {
		return nil
	}
	if first := file.HolderOf(b.From[0]); first.Record(b.Block.Whole()) != b.Block {
		return b.From[:first.Code.Data()]
	}
	return b.From[:1]
}

func nodesOf(entries []dc.NodeID) (nodes []dc.NodeID) {
	for _, e := range entries {
		nodes = append(nodes, file.HolderOf(e).Node)
	}
	return nodes
}

func (r *rack) isLost(n dc.NodeID, id file.BlockID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lost[file.BadCopy{Block: id, Node: n}]
}

// lose takes some blocks from a node, and returns when all survive two losses again.
func (r *rack) lose(n dc.NodeID, which func(i int) bool) {
	var ids []file.BlockID
	for i := range r.blocks {
		for _, e := range r.Holders(blockID(i)) {
			if h := file.HolderOf(e); which(i) && h.Node == n {
				ids = append(ids, h.Record(blockID(i)))
			}
		}
	}
	r.mu.Lock()
	for _, id := range ids {
		r.lost[file.BadCopy{Block: id, Node: n}] = true
	}
	r.mu.Unlock()
	if err := r.ReportLoss(n); err != nil {
		r.t.Fatal(err)
	}
	for _, id := range ids {
		r.await("the repair", func() bool {
			on := r.Holders(id.Whole())
			return file.Spare(on) == 2 && !(file.Names(on, n, id) && r.isLost(n, id))
		})
	}
}

func (r *rack) await(what string, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > time.Hour {
			r.t.Fatalf("%s does not end: %v", what, r.Status())
		}
	}
}

// rate is the bytes a second from the first copy to the last.
func (r *rack) rate() float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return float64(len(r.copies)) * blockBytes / r.copies[len(r.copies)-1].Sub(r.copies[0]).Seconds()
}

// census counts the blocks of each node, and the sets of three nodes whose loss would lose some block.
func (r *rack) census() (held map[dc.NodeID]int, copysets int) {
	held, sets := map[dc.NodeID]int{}, map[[3]dc.NodeID]bool{}
	for i := range r.blocks {
		on := nodesOf(r.Holders(blockID(i)))
		slices.Sort(on)
		for a, n := range on {
			held[n]++
			for b := range a {
				for c := range b {
					sets[[3]dc.NodeID{n, on[b], on[c]}] = true
				}
			}
		}
	}
	return held, len(sets)
}
