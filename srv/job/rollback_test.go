package job_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (c *cluster) deploy(releases ...string) {
	for _, release := range releases {
		c.submit("web type=service update.healthy=1s env=RELEASE=" + release + small)
		time.Sleep(time.Minute)
	}
}

// wantRelease checks what the service runs, and the numbers of its versions.
func (c *cluster) wantRelease(release string, want ...uint32) {
	c.t.Helper()
	time.Sleep(time.Minute)
	if p := c.process("web/0"); p == nil || p.task.Spec.Env["RELEASE"] != release {
		c.t.Errorf("%s does not run: %v", release, c.job("web"))
	}
	versions, err := c.jobs.Versions(c.t.Context(), c.job("web").Id, 0)
	var got []uint32
	for _, v := range versions {
		got = append(got, v.Number)
	}
	if err != nil || !slices.Equal(got, want) {
		c.t.Errorf("the versions are %v (%v), want %v", got, err, want)
	}
}

func (c *cluster) wantNoRollback(version uint32, says string) {
	c.t.Helper()
	err := c.control(ownerOfJobs, "web", work.Control_ROLLBACK, version)
	if !strings.Contains(fmt.Sprint(err), says) {
		c.t.Errorf("the rollback gives %v, want %q", err, says)
	}
}

func TestVersionsOutlastAStopAndAStart(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.keepFor(keep)
		c.deploy("good", "bad")
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_START)
		c.age()
		c.wantRuns("web", 1)
		c.wantRelease("bad", 1, 2)
		c.stop("web")
		c.deploy("bad")
		c.wantRelease("bad", 1, 2)
		c.stop("web")
		c.deploy("worse")
		c.wantRelease("worse", 1, 2, 3)
		c.changeLeader()
		want(c.t, "rollback", c.control(ownerOfJobs, "web", work.Control_ROLLBACK, 1), "")
		c.wantRelease("good", 1, 2, 3, 4)

		for i := range 2 * dc.MaxJobVersions {
			c.stop("web")
			c.deploy(fmt.Sprint("r", i))
		}
		if versions, _ := c.jobs.Versions(c.t.Context(), c.job("web").Id, 0); len(versions) != dc.MaxJobVersions {
			c.t.Errorf("%d versions are kept, want %d", len(versions), dc.MaxJobVersions)
		}
	})
}

func TestAStoppedServiceIsRolledBackWithoutRunningTheBadVersion(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.deploy("good")
		c.stop("web")
		c.wantNoRollback(0, "no version to go back to")
		c.deploy("bad")
		c.mustControl(ownerOfJobs, "web", work.Control_RESTART)
		want(c.t, "scale", c.control(ownerOfJobs, "web", work.Control_SCALE, 2), "")
		time.Sleep(time.Minute)
		c.stop("web")
		c.wantNoRollback(7, "no version 7")
		want(c.t, "a stranger", c.control(dc.Principal{UID: 1001}, "web", work.Control_ROLLBACK, 0), "belongs to")
		before, _, _ := c.counts()
		c.mustControl(ownerOfJobs, "web", work.Control_ROLLBACK)
		c.wantRelease("good", 1, 2, 3, 4)
		if started, _, _ := c.counts(); started != before+2 {
			c.t.Errorf("%d tasks have started, want only the two of the good version", started-before)
		}
	})
}

func TestARollbackAfterAStopDoesNotUndoAnEarlierOne(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.deploy("good", "bad env=LIVES=1ms")
		c.wantRelease("good", 1, 2, 3)
		c.stop("web")
		c.wantNoRollback(0, "name one of versions/")
		c.mustControl(ownerOfJobs, "web", work.Control_START)
		c.wantNoRollback(0, "name one of versions/")
		c.wantRelease("good", 1, 2, 3)
	})
}

func TestAServiceThatWasStoppedDuringAnUpdateReturnsToItsStableVersion(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const canary = " update.canary=1"
		c.deploy("good"+canary, "bad"+canary, "worse"+canary)
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_ROLLBACK)
		c.wantRelease("good", 1, 2, 3, 4)
	})
}

func TestTheRollbackOfAStoppedServiceNeedsTheRightsForThatVersion(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		owner, only := login(1000), login(1000, dc.Grant{Path: "jobs", Write: true})
		c.run(owner, "web type=service")
		c.run(owner, "web type=service mounts=/dc/jobs=rw")
		time.Sleep(time.Minute)
		c.mustControl(owner, "web", work.Control_RESTART, work.Control_STOP)
		c.awaitPhase("web", work.Job_STOPPED)
		want(c.t, "rollback", c.control(only, "web", work.Control_ROLLBACK, 0), "the spec needs mounts")

		c.run(admin, "web type=service env=RELEASE=other") // another user gets none of the specs
		c.wantRelease("other", 1)
	})
}

func TestVersionsAreKeptOnlyOnceTheUpgradeIsFinalized(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.deploy("good", "bad")
		c.stop("web")
	}, func(c *restoredCluster) {
		c.before016.Store(true)
		for version := range uint32(2) {
			c.wantNoRollback(version, "start it first")
		}
		c.before016.Store(false)
		c.mustControl(ownerOfJobs, "web", work.Control_ROLLBACK)
		c.wantRelease("good", 1, 2, 3)
		c.before016.Store(true)
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_START)
		c.wantRelease("good", 1)
	})
}

func TestAServiceOfComposeStartsAtVersion1AsItsEarlierReleasesExpect(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const ofCompose = " env=DC_COMPOSE=shop/web"
		c.deploy("good"+ofCompose, "bad"+ofCompose)
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_ROLLBACK)
		c.wantRelease("good", 1, 2, 3)
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_START)
		c.wantRelease("good", 1)
		c.stop("web")
		c.deploy("better" + ofCompose)
		c.wantRelease("better", 1)
	})
}

func TestAServiceOfComposeKeepsItsVersionsIfTheStartAsksForThat(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const ofCompose = " env=DC_COMPOSE=shop/web"
		c.deploy("good"+ofCompose, "bad"+ofCompose)
		c.stop("web")
		want(c.t, "rerun", c.control(ownerOfJobs, "web", work.Control_START, 1), "")
		c.wantRelease("bad", 1, 2)
	})
}

func TestABatchJobThatHasEndedIsNotRolledBack(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("web" + small)
		c.submit("web env=V=2" + small)
		c.stop("web")
		if err := c.control(ownerOfJobs, "web", work.Control_ROLLBACK, 1); !errors.Is(err, dc.Invalid) {
			c.t.Errorf("got %v, want a refusal", err)
		}
	})
}
