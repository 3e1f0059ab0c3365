package job_test

import (
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/storage"
	machine "missingos/storage/machine/job"
)

// removeNode cuts a node off, takes it out of the map, and waits for the end of its lease.
func (c *cluster) removeNode(id dc.NodeID) {
	c.nodes[id-1].wire.cut.Store(true)
	c.auth.set(func() {
		if c.auth.members == nil {
			c.auth.members = map[dc.NodeID]job.Member{}
		}
		c.auth.members[id] = job.Member{Removed: true}
	})
	time.Sleep(time.Minute)
}

func TestARemovedNodeIsNeitherListedNorCounted(t *testing.T) {
	simulate(t, 3, func(c *cluster) {
		c.submit("everywhere type=system" + small)
		c.submit("nowhere constraints=rack==none" + small)
		c.removeNode(1)
		c.nodes[1].wire.cut.Store(true)
		time.Sleep(time.Minute)
		c.awaitWhy("nowhere", "of 2 nodes, 1 down or draining, 1 without rack")
		loads, err := c.jobs.Loads(c.t.Context(), 0) // in the order in which they have registered
		if err != nil || len(loads) != 2 || min(loads[0].Node.Id, loads[1].Node.Id) != 2 {
			c.t.Errorf("the nodes are %v (%v), want the one that is down and the one that is up", loads, err)
		}
		tasks, _, err := c.jobs.Tasks(c.t.Context(), c.job("everywhere").Id, 0, 2)
		if err != nil || len(tasks) != 2 || tasks[0].Index != 2 {
			c.t.Errorf("the tasks are %v (%v), want those of the same two nodes", tasks, err)
		}
	})
}

func TestTheRecordsOfARemovedWorkerGoWhenNoLiveJobNamesIt(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		name := c.nodes[0].id.String()
		c.submit("done env=LIVES=1s constraint=node==" + name + small)
		c.submit("pinned type=service constraint=node==" + name + small)
		time.Sleep(time.Minute)
		c.removeNode(1)
		c.auth.set(func() { c.auth.members[1] = job.Member{Name: name, Worker: true, Removed: true} })
		records := func() (n int) {
			time.Sleep(time.Hour)
			_ = c.rep.Local(func(r storage.Reader) error {
				for key := range readRows(r) {
					n += strings.Count("NU", key[:1])
				}
				return nil
			})
			return n
		}
		if got := records(); got != 4 {
			c.t.Errorf("there are %d records of nodes while a live job names the removed one, want 4", got)
		}
		c.stop("pinned")
		if got := records(); got != 2 {
			c.t.Errorf("there are %d records of nodes, want the 2 of the other node", got)
		}
		c.changeLeader()
		if _, names, err := c.jobs.Tasks(c.t.Context(), c.job("done").Id, 0, 1); err != nil || names[1] != name {
			c.t.Errorf("the nodes of the ended job are %v (%v), want %s", names, err, name)
		}
		c.run(ownerOfJobs, "next")
	})
}

func TestASystemJobKeepsNoRecordOfARemovedWorker(t *testing.T) {
	simulate(t, 3, func(c *cluster) {
		const spec = "everywhere type=system"
		c.submit(spec + small)
		time.Sleep(time.Minute)
		c.removeNode(1)
		c.auth.set(func() { c.auth.members[1] = job.Member{Name: "n1", Worker: true, Removed: true} })
		time.Sleep(time.Hour)
		_ = c.rep.Local(func(r storage.Reader) error {
			if n := machine.Node(r, 1); n != nil {
				c.t.Errorf("the removed worker still has the record %v", n)
			}
			return nil
		})

		// A new leader does not know the node of that task.
		c.changeLeader()
		wantRunning := func(version uint32) {
			c.t.Helper()
			c.within(10*time.Minute, "it runs on the other nodes", func() bool {
				j := c.job("everywhere")
				return j.Running == 2 && j.Placed[version] == 2
			})
			if _, err := c.jobs.Why(c.t.Context(), c.job("everywhere").Id); err != nil {
				c.t.Error(err)
			}
		}
		wantRunning(1)
		c.submit(spec + " env=NEW=1" + small)
		wantRunning(2)
		c.stop("everywhere")
		c.mustControl(ownerOfJobs, "everywhere", work.Control_START)
		wantRunning(2)
	})
}
