package job_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (c *cluster) removeTree(ctx context.Context, path string) error {
	if c.dataDown.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "no leader")
	}
	who, _ := dc.PrincipalOf(ctx)
	c.removed.Store(new(fmt.Sprintf("%s by job %s of user %d", path, who.Job, who.UID)))
	return nil
}

func TestAMapReduceJobEndsWhenSomeLeaderHasRemovedItsScratchFiles(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		const spec = `{name: m, type: mapreduce, input: /dc/data/in, output: /dc/data/d/out, map: cat, cpu: 0.1,
			env: {LIVES: 1s, SAYS: planned 3 splits of 1 files}}`
		c.dataDown.Store(true)
		if _, err := c.jobs.Submit(dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 7}), "", []byte(spec)); err != nil {
			c.t.Fatal(err)
		}
		c.within(time.Minute, "all tasks succeed", func() bool { return c.job("m").Succeeded == 5 })
		c.rep.Resign()
		c.rep.Lead()
		if time.Sleep(time.Minute); c.job("m").Ended() {
			c.t.Fatal("the job has ended, and left its files")
		}
		c.dataDown.Store(false)
		c.within(time.Minute, "the job ends", func() bool { return c.job("m").Phase == work.Job_SUCCEEDED })
		if got, want := *c.removed.Load(), "d/.mapreduce-1 by job m of user 7"; got != want {
			c.t.Errorf("removed %s, want %s", got, want)
		}
	})
}
