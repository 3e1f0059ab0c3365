package daemons

import (
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"
)

// joinsAtOnce is how many machines run `dcd join` at a time.
const joinsAtOnce = 8

// JoinWorkers makes the workers of the [Config] with one token, and starts each when it has joined. It does not wait
// for their daemons.
func (c *Cluster) JoinWorkers() {
	token, err := c.Dcctl(1, "node", "token", "--role", "worker", "--uses", fmt.Sprint(c.workers))
	c.must(err)
	for first := c.Size() + 1; first < len(c.Nets); first += joinsAtOnce {
		end := min(first+joinsAtOnce, len(c.Nets))
		var joins errgroup.Group
		for node := first; node < end; node++ {
			c.addMachine(node)
			joins.Go(func() error { return c.makeNode(node, "join --token "+strings.TrimSpace(token)) })
		}
		c.must(joins.Wait())
		for node := first; node < end; node++ {
			c.start(node)
		}
	}
}

// PID returns the process of a node's daemon, or 0 if it was stopped or has exited.
func (c *Cluster) PID(node int) int {
	if d := c.daemons[node]; d != nil && !exited(d) {
		return d.Process.Pid
	}
	return 0
}
