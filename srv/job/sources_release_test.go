package job_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
)

// fakeSources has a directory for each path of one letter, with an image if it is d or e.
type fakeSources struct{ gone, unreadable sync.Map }

func (f *fakeSources) remove(path string) { f.gone.Store(path, true) }

func (f *fakeSources) find(_ context.Context, path string) (found job.FoundSource, _ error) {
	if _, is := f.unreadable.Load(path); is {
		return found, dc.Unavailable
	} else if _, is := f.gone.Load(path); is {
		return found, nil
	}
	return sourceAt(path), nil
}

func sourceAt(path string) job.FoundSource {
	if path == "d" || path == "e" {
		return job.FoundSource{Ino: diskDir + 100*uint64(path[0]-'d'), Image: diskImage}
	}
	return job.FoundSource{Ino: uint64(path[0])}
}

func withSources(t *testing.T, test func(*cluster, *fakeSources)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeSources{}
		test(newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Files.Find = f.find
			cfg.Files.RaiseFences = func(context.Context, []dc.Fence) error { return nil }
			cfg.Files.Resolve = func(_ context.Context, s work.Source) (*work.Volume, error) {
				at := sourceAt(s.Path)
				return &work.Volume{Ino: at.Ino, Image: at.Image, Dir: true, Path: []byte("/dc/data/" + s.Path)}, nil
			}
		}, func(*replica.Kind) {}), f)
	})
}

func (c *cluster) wantMissing(sources ...string) {
	c.t.Helper()
	var got []string
	c.service.MissingSources(func(source, _ string) { got = append(got, source) })
	if slices.Sort(got); !slices.Equal(got, sources) {
		c.t.Errorf("missing are %q, want %q", got, sources)
	}
}

func (c *cluster) wantWaiting(name string) {
	c.t.Helper()
	c.awaitWhy(name, "which was removed or moved")
	if time.Sleep(time.Hour); c.process(name+"/0") != nil {
		c.t.Fatal("it runs without its source")
	}
}

func (c *cluster) update(spec string) {
	c.t.Helper()
	want(c.t, "update", c.try(ownerOfJobs, spec), "")
}

// replace updates db, and returns when its task has a new process.
func (c *cluster) replace(directives string) {
	c.t.Helper()
	old := c.process("db/0")
	c.update("db" + directives)
	c.within(time.Minute, "the update", func() bool { p := c.process("db/0"); return p != nil && p != old })
}

// borrow runs a short job with the volumes of a service.
func (c *cluster) borrow(who dc.Principal, volumes string) {
	c.t.Helper()
	want(c.t, "submit", c.try(who, "shell env=LIVES=1s"+volumes), "")
	c.awaitPhase("shell", work.Job_SUCCEEDED)
}

const (
	aDisk        = " volumes=/v=/dc/data/d:disk=1G"
	anExclusive  = " volumes=/v=/dc/data/x:exclusive"
	slowlyStable = " update.healthy=30s"
)

func TestASourceDoesNotStayExpectedAfterItsLastUse(t *testing.T) {
	for name, use := range map[string]func(c *cluster){
		"stopped after another job had it": func(c *cluster) {
			c.run(ownerOfJobs, "db"+withDisk+slowRestarts)
			c.fail("db/0")
			c.borrow(ownerOfJobs, aDisk)
			c.stop("db")
		},
		"updated between attempts": func(c *cluster) {
			c.run(ownerOfJobs, "db"+withDisk+slowRestarts)
			c.fail("db/0")
			c.update("db type=service")
		},
		"updated while it is held": func(c *cluster) {
			c.run(ownerOfJobs, "db"+withDisk)
			c.update("db type=service" + slowlyStable)
		},
		"updated, and not stable yet": func(c *cluster) {
			c.run(ownerOfJobs, "db"+withDisk)
			c.replace(" type=service" + slowlyStable)
		},
		"rolled back between attempts": func(c *cluster) {
			c.run(ownerOfJobs, "db type=service")
			c.replace(withDisk + slowRestarts)
			time.Sleep(time.Minute)
			c.fail("db/0")
			c.mustControl(ownerOfJobs, "db", work.Control_ROLLBACK)
		},
		"rolled back while it is held": func(c *cluster) {
			c.run(ownerOfJobs, "db type=service")
			c.replace(withDisk)
			time.Sleep(time.Minute)
			c.mustControl(ownerOfJobs, "db", work.Control_ROLLBACK)
		},
		"rolled back automatically": func(c *cluster) {
			c.run(ownerOfJobs, "db type=service")
			c.replace(withDisk + slowlyStable)
			c.process("db/0").Order(shim.Order{Fail: "a crash"})
			c.within(time.Minute, "the rollback", func() bool { return c.job("db").Version == 3 })
		},
		"ended by max-failures": func(c *cluster) {
			c.run(ownerOfJobs, "db count=2 max-failures=1 retries=1"+aDisk)
			c.fail("db/0")
			c.process("db/1").Order(shim.Order{Fail: "a crash"})
			time.Sleep(100 * time.Millisecond)
			c.process("db/0").Order(shim.Order{Fail: "a crash"})
			c.awaitPhase("db", work.Job_FAILED)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSources(t, func(c *cluster, f *fakeSources) {
				use(c)
				f.remove("d")
				time.Sleep(2 * time.Minute)
				c.wantMissing()
				c.run(ownerOfJobs, "next"+withDisk)
			})
		})
	}
}

func TestARolledBackTaskWaitsForASourceThatWentDuringTheUpdate(t *testing.T) {
	withSources(t, func(c *cluster, f *fakeSources) {
		c.run(ownerOfJobs, "db"+withDisk)
		c.replace(" type=service volumes=/v=/dc/data/e:disk=1G" + slowlyStable)
		time.Sleep(15 * time.Second)
		f.remove("d")
		c.fail("db/0")
		c.wantWaiting("db")
		c.wantMissing("/dc/data/d")
	})
}

func TestASourceThatWentWhileItWasHeldStaysExpectedAfterAnUpdate(t *testing.T) {
	withSources(t, func(c *cluster, f *fakeSources) {
		c.run(ownerOfJobs, "db"+withDisk)
		f.remove("d")
		c.replace(" type=service")
		time.Sleep(time.Minute)
		c.wantMissing("/dc/data/d")
	})
}

func TestAnExclusiveVolumeStaysExpectedAfterAnotherJobHadIt(t *testing.T) {
	for name, who := range map[string]dc.Principal{"of the owner": ownerOfJobs, "of root": {}} {
		t.Run(name, func(t *testing.T) {
			withSources(t, func(c *cluster, f *fakeSources) {
				c.run(ownerOfJobs, "db type=service"+anExclusive+slowRestarts)
				c.fail("db/0")
				c.borrow(who, anExclusive)
				time.Sleep(11 * time.Second)
				f.remove("x")
				c.wantWaiting("db")
			})
		})
	}
}

func TestASourceThatCannotBeReadDoesNotHideAMissingOne(t *testing.T) {
	withSources(t, func(c *cluster, f *fakeSources) {
		c.run(ownerOfJobs, "db"+withDisk)
		c.run(ownerOfJobs, "other type=service"+anExclusive)
		f.unreadable.Store("x", true)
		f.remove("d")
		time.Sleep(time.Minute)
		c.wantMissing("/dc/data/d")
		f.unreadable.Store("d", true) // its alert stays
		time.Sleep(time.Minute)
		c.wantMissing("/dc/data/d")
	})
}
