package job_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job"
	"missingos/srv/replica"
)

// pinned gives the reference of a repository of one letter, with a digest of one digit.
func pinned(name string, digit int) string {
	return fmt.Sprintf("r.invalid/%s:latest@sha256:%064d", name, digit)
}

// A storesCluster has stores whose indexes the test writes.
type storesCluster struct {
	*cluster
	indexes sync.Map // by path
}

func withStores(t *testing.T, test func(*storesCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &storesCluster{}
		c.cluster = newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Files.FS = func(context.Context) fs.FS { return c }
			cfg.Holders = func(_ context.Context, name string) ([]dc.NodeID, error) {
				if strings.Contains(name, "missing") {
					return nil, dc.NotFound
				}
				return nil, nil
			}
		}, func(*replica.Kind) {})
		test(c)
	})
}

func (c *storesCluster) Open(name string) (fs.File, error) {
	text, ok := c.indexes.Load(name)
	if !ok {
		return nil, dc.NotFound
	}
	return fstest.MapFS{name: {Data: text.([]byte)}}.Open(name)
}

// store replaces the images of user 1000.
func (c *storesCluster) store(images ...string) {
	var index oci.Index
	for _, image := range images {
		ref, _ := imagestore.Parse(image)
		name, _, _ := strings.Cut(image, "@")
		index.Manifests = append(index.Manifests,
			oci.Descriptor{Digest: ref.Digest, Annotations: map[string]string{oci.AnnotationRefName: name}})
	}
	text, _ := json.Marshal(index)
	c.indexes.Store(imagestore.Dir(1000)+"/"+oci.ImageIndexFile, text)
}

func webSpec(keys string) []byte {
	return []byte("{name: web, type: service, cpu: 0.01, memory: 8M, update.healthy: 1s, command: [w], " + keys + "}")
}

func (c *storesCluster) web(keys string) {
	c.t.Helper()
	if _, err := c.jobs.Submit(c.as(login(1000)), "", webSpec(keys)); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Minute)
}

// endPull lets the pull of web, which must be that of a reference, print a digest. With the digit 0 it fails.
func (c *storesCluster) endPull(ref string, digit int) {
	c.t.Helper()
	var p *process
	c.within(time.Minute, "a pull runs", func() bool {
		p = c.process(fmt.Sprint("pull ", c.job("web").Pull))
		return p != nil
	})
	if !slices.Contains(p.task.Spec.Command, ref) || c.job("web").Pulling != ref {
		c.t.Fatalf("%q runs for %v, want the pull of %s", p.task.Spec.Command, c.job("web"), ref)
	}
	p.says.Store(new(fmt.Sprintf("sha256:%064d\n", digit)))
	p.endAfter(0, shim.Exit{Code: 1 - min(digit, 1)})
	time.Sleep(time.Minute)
}

// wantPinned checks the images of the version that web runs: the task's, and then those of its programs.
func (c *storesCluster) wantPinned(images ...string) {
	c.t.Helper()
	v := c.version("web")
	if got := append([]string{v.Image}, v.ProgramImages...); !slices.Equal(got, images) || v.Pull != nil {
		c.t.Errorf("got %q and the pull %v, want %q", got, v.Pull, images)
	}
	if j := c.job("web"); j.Ready != 1 || j.Stable != j.Effective {
		c.t.Errorf("the job does not run it: %v", j)
	}
}

func (c *storesCluster) wantInUse(images ...string) {
	c.t.Helper()
	uses, _, err := c.jobs.ImageUses(c.as(login(1000)), 1)
	var got []string
	for _, u := range uses {
		got = append(got, u.Image)
	}
	if err != nil || !slices.Equal(got, images) {
		c.t.Errorf("got %q, %v; want %q", got, err, images)
	}
}

func TestEachMissingImageOfATaskIsPulledOnce(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.store(pinned("b", 2))
		const keys = "image: r.invalid/a, before: [{name: b, image: r.invalid/b}, {name: c, image: r.invalid/c}], " +
			"sidecars: [{name: own, command: [date]}, {name: path, image: /dc/data/i}, " +
			"{name: a, image: 'r.invalid/a:latest'}, {name: again, image: r.invalid/c}]"
		plan, err := c.jobs.Plan(c.as(login(1000)), webSpec(keys))
		const pulls = "this would first pull r.invalid/a:latest\nthis would first pull r.invalid/c:latest\n"
		if err != nil || !strings.HasSuffix(plan, pulls) {
			c.t.Errorf("the plan is %q, %v", plan, err)
		}
		c.web(keys)
		c.endPull("r.invalid/a:latest", 1)
		if c.process("web/0") != nil {
			c.t.Error("a task runs before all its images are there")
		}
		c.wantInUse(pinned("a", 1), pinned("b", 2), "r.invalid/c:latest")
		c.endPull("r.invalid/c:latest", 3)
		c.wantPinned(pinned("a", 1), pinned("b", 2), pinned("c", 3), "", "", pinned("a", 1), pinned("c", 3))
	})
}

const twoSidecars = "sidecars: [{name: a, image: r.invalid/a}, {name: b, image: r.invalid/b}]"

func TestAJobThatIsStartedAgainPullsOnlyWhatItStillLacks(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.web("pull-secret: db, " + twoSidecars)
		c.endPull("r.invalid/a:latest", 1)
		c.endPull("r.invalid/b:latest", 0)
		if j := c.job("web"); j.Phase != work.Job_FAILED || !strings.Contains(j.Reason, "pull of r.invalid/b:latest") {
			c.t.Errorf("got %v", j)
		}
		c.mustControl(login(1000), "web", work.Control_START)
		c.endPull("r.invalid/b:latest", 2)
		c.wantPinned("", pinned("a", 1), pinned("b", 2))
	})
}

func TestAnUpdateWaitsForTheImagesOfAllItsPrograms(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.web("count: 1")
		first := c.process("web/0")
		for _, digit := range []int{0, 2} {
			c.web(twoSidecars)
			c.endPull("r.invalid/a:latest", 1)
			c.wantInUse(pinned("a", 1), "r.invalid/b:latest")
			if j := c.job("web"); j.Version != 1 || c.process("web/0") != first {
				c.t.Errorf("the update has begun: %v", j)
			}
			c.endPull("r.invalid/b:latest", digit)
			if j := c.job("web"); strings.Contains(j.Reason, "dropped: the pull of r.invalid/b") != (digit == 0) {
				c.t.Errorf("got %v", j)
			}
		}
		c.wantPinned("", pinned("a", 1), pinned("b", 2))
	})
}

func TestANewDigestOfAProgramsImageIsAChange(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.store(pinned("a", 1), pinned("b", 2))
		c.web(twoSidecars)
		first := c.process("web/0")
		if c.web(twoSidecars); c.process("web/0") != first {
			c.t.Error("the same digests have replaced the task")
		}
		c.store(pinned("a", 1), pinned("b", 3))
		if c.web(twoSidecars); c.process("web/0") == first {
			c.t.Error("another digest has left the task alone")
		}
		c.wantPinned("", pinned("a", 1), pinned("b", 3))
		c.wantInUse(pinned("a", 1), pinned("b", 2), pinned("b", 3))

		// After a stop, it is a further version too, and a rollback goes to the last one with another digest.
		c.stopJob("web")
		c.store(pinned("a", 1), pinned("b", 4))
		c.web(twoSidecars)
		c.web(twoSidecars)
		c.stopJob("web")
		c.mustControl(login(1000), "web", work.Control_ROLLBACK)
		time.Sleep(time.Minute)
		c.wantPinned("", pinned("a", 1), pinned("b", 3))
	})
}

func TestANewOwnerGetsTheDigestsOfThePrograms(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.store(pinned("a", 1), pinned("b", 2))
		c.web(twoSidecars)
		want(c.t, "chown", c.chown(admin, "web", "app"), "")
		c.endPull(pinned("a", 1), 1)
		c.runAs(1000, 1000, "web/0")
		c.endPull(pinned("b", 2), 2)
		c.runAs(appUID, appUID, "web/0")
		c.wantPinned("", pinned("a", 1), pinned("b", 2))
	})
}

func TestATaskThatActsAsAnotherUserCannotHaveRootsImages(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		for keys, says := range map[string]string{
			"user: nobody": "sidecar a: image r.invalid/a: the task acts as nobody", "user: root": "",
			"user: nobody, image: /dc/data/i": "",
		} {
			_, err := c.jobs.Plan(c.as(admin), webSpec(keys+", "+twoSidecars))
			want(c.t, keys, err, says)
		}
	})
}

func TestAProgramsImageGivesNoMoreThanItsSubmitterHas(t *testing.T) {
	withStores(t, func(c *storesCluster) {
		c.policy(true, "deny user:1000 read /dc/data/in/private\n")
		c.store(pinned("a", 1))
		jobs, in := dc.Grant{Path: "jobs", Write: true}, dc.Grant{Path: "data/in"}
		only, withStore := login(1000, jobs, in), login(1000, jobs, in, dc.Grant{Path: "data/.images/1000"})
		task := c.run(login(1000), "parent mounts=/dc/jobs=rw mounts=/dc/data/in=ro")
		submit := func(p dc.Principal, image string) error {
			spec := webSpec("mounts: {/dc/data/in/x: ro}, before: [{name: b, image: '" + image + "'}]")
			_, err := c.jobs.Submit(c.as(p), "", spec)
			return err
		}
		for _, p := range []dc.Principal{only, task} {
			for image := range strings.FieldsSeq("/dc/data/other /dc/data/other:v2 /dc/data/in/private r.invalid/a") {
				want(c.t, image, submit(p, image), "before b: image")
			}
			want(c.t, "its own path", submit(p, "/dc/data/in/img:v2"), "")
		}
		want(c.t, "a rule", submit(login(1000), "/dc/data/in/private/i"), "line 1")
		want(c.t, "a pull into a store that it only reads", submit(withStore, "r.invalid/b"), "has not been pulled")
		want(c.t, "a pulled image", submit(withStore, "r.invalid/a"), "")
		if err := submit(only, "/dc/data/in/missing"); !errors.Is(err, dc.NotFound) ||
			!strings.Contains(err.Error(), "before b: image /dc/data/in/missing") {
			c.t.Errorf("a missing path: got %v", err)
		}

		// The node may read the image for the job. A caller who may not read it cannot enter a task, or start the job.
		want(c.t, "an image beside the mounts", submit(login(1000), "/dc/data/other"), "")
		time.Sleep(time.Minute)
		placed, err := jobsOf(1, &wire{ClientConnInterface: c.local}).Placed(c.t.Context(), 1)
		at := slices.IndexFunc(placed, func(p *work.Placed) bool { return p.Name == "web" })
		reach := []dc.Grant{{Path: "data/in/x"}, {Path: "data/other"}}
		if err != nil || at < 0 || !slices.Equal(placed[at].Principal().Via.Only, reach) {
			c.t.Errorf("got %v, %v", placed, err)
		}
		s := &job.Attempts{Kept: kept{c.nodes[0]}, Auth: &c.auth}
		e := &work.Exec{Attempt: c.process("web/0").task.Attempt}
		err = s.Exec(&dcpb.AttemptsExecRequest{Header: headerOf(only), Exec: e}, execStream{})
		want(c.t, "exec", err, "data/other")
		c.stopJob("web")
		want(c.t, "a start", c.control(only, "web", work.Control_START, 0), "before b: image")
	})
}
