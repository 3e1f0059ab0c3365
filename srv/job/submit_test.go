package job_test

import (
	"testing"
	"time"

	"missingos/srv/dc"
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
		if updated := submit(1000, second); first != "fit" || second != "fit-2" || updated != second {
			c.t.Errorf("the names are %s, %s and %s", first, second, updated)
		}
		c.within(time.Minute, "both end", func() bool { return c.job(first).Ended() && c.job(second).Ended() })
		if started, _, _ := c.counts(); started != 6 {
			c.t.Errorf("%d tasks have run, want 6", started)
		}
		if theirs, again := submit(1001, ""), submit(1000, ""); theirs != "fit-3" || again != "fit" {
			c.t.Errorf("another user's job is %s, and the owner's next one %s", theirs, again)
		}
	})
}
