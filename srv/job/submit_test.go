package job_test

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func TestAScriptForSlurmNeverReplacesAJobOfItsName(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		submit := func(uid uint32, to string) string {
			const script = "#!/bin/sh\n#SBATCH -J fit --array=1,2,9\n#dc env=LIVES=10s\n"
			name, err := c.jobs.Submit(dc.WithPrincipal(c.t.Context(), dc.Principal{UID: uid}), to, []byte(script))
			if err != nil {
				c.t.Fatal(err)
			}
			return name
		}
		first, second := submit(1000, ""), submit(1000, "")
		if updated := submit(1000, second); first != "fit" || second != "fit-4" || updated != second {
			c.t.Errorf("the names are %s, %s and %s", first, second, updated)
		}
		c.within(time.Minute, "both end", func() bool { return c.job(first).Ended() && c.job(second).Ended() })
		if started, _, _ := c.counts(); started != 6 {
			c.t.Errorf("%d tasks have run, want 6", started)
		}
		if theirs, again := submit(1001, ""), submit(1000, ""); theirs != "fit-7" || again != "fit" {
			c.t.Errorf("another user's job is %s, and the owner's next one %s", theirs, again)
		}
	})
}

func (c *cluster) format012() error {
	if c.mixed.Load() {
		return dc.Errorf(dc.Unsupported, "", "", "a node runs 0.11")
	}
	return nil
}

func TestASpecAcceptedDuringAnUpgradeKeepsItsMeaningAfterIt(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		ctx := dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 1000})
		c.mixed.Store(true)
		if _, err := c.jobs.Submit(ctx, "", []byte("#!/bin/sh\n#dc cpu=500m\n")); !errors.Is(err, dc.Unsupported) {
			c.t.Errorf("a spelling that 0.11 cannot read: got %v, want unsupported", err)
		}
		c.submit("a schedule=@yearly env=LIVES=1s\n#SBATCH -J b --array=1-4 --time=soon\n")
		id := c.job("a").Id
		kept, err := c.jobs.Versions(ctx, id, 1)
		if err != nil || kept[0].Sbatch || kept[0].Warnings != nil {
			c.t.Fatalf("got %v, %v; want no field that 0.11 lacks", kept, err)
		}
		c.mixed.Store(false)
		if err := c.jobs.Control(ctx, &work.Control{Job: id, Verb: work.Control_START}); err != nil {
			c.t.Fatal(err)
		}
		c.within(time.Minute, "its one task succeeds", func() bool {
			run, _ := c.jobs.Job(ctx, c.job("a").Child)
			return run.GetPhase() == work.Job_SUCCEEDED && run.Succeeded == 1
		})
	})
}
