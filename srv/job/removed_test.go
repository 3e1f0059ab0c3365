package job_test

import (
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/job"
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
		if loads, err := c.jobs.Loads(c.t.Context(), 0); err != nil || len(loads) != 2 || loads[0].Node.Id != 2 {
			c.t.Errorf("the nodes are %v (%v), want the one that is down and the one that is up", loads, err)
		}
		tasks, _, err := c.jobs.Tasks(c.t.Context(), c.job("everywhere").Id, 0, 2)
		if err != nil || len(tasks) != 2 || tasks[0].Index != 2 {
			c.t.Errorf("the tasks are %v (%v), want those of the same two nodes", tasks, err)
		}
	})
}
