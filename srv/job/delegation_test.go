package job_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/job"
)

// An authority is the policy, the map, the secrets and the audit log of a cluster.
type authority struct {
	mu      sync.Mutex
	rules   *policy.Rules
	newer   *policy.Rules            // what Refresh fetches, if set
	cutOff  bool                     // Refresh fails
	members map[dc.NodeID]job.Member // of those that differ from the usual
	audited []string
}

func (a *authority) set(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
}

func (a *authority) Rules() (r *policy.Rules) {
	a.set(func() { r = a.rules })
	return r
}

func (a *authority) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	return refusal(path, a.Rules().Decide(p, verb, path, false))
}

func (a *authority) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return refusal(path, a.Rules().Decide(p, verb, path, true))
}

func refusal(path string, d policy.Decision) error {
	if d.Allow {
		return nil
	}
	return dc.Errorf(dc.Denied, "", path, "%s", d.Why)
}

func (a *authority) configure(cfg *job.Config) {
	cfg.Auth = a
	cfg.NewOwner = findOwner
	cfg.CheckSecrets = func(context.Context, uint32, []string) error { return nil }
	cfg.Audit = func(e dc.AuditEvent) {
		a.set(func() { a.audited = append(a.audited, fmt.Sprint(e.Act, " ", e.Path, " ", e.Result == "ok")) })
	}
	cfg.Member = func(id dc.NodeID) (m job.Member, _ bool) {
		a.set(func() { m = a.members[id] })
		return m, true
	}
}

func (a *authority) secrets(context.Context, uint64, uint32) (map[string][]byte, error) {
	return map[string][]byte{"db": []byte("x"), "api": []byte("y")}, nil
}

func (c *cluster) policy(enforce bool, text string) {
	rules, err := policy.Parse(text, policy.Names{})
	if err != nil {
		c.t.Fatal(err)
	}
	rules = append(rules, policy.AdminRule([]uint32{admin.Via.Subject}))
	c.auth.set(func() { c.auth.rules = policy.New(enforce, rules, nil) })
}

func login(uid uint32, only ...dc.Grant) dc.Principal {
	return dc.Principal{UID: uid, Via: &dc.Delegation{Subject: uid, Login: 1, Narrowed: len(only) > 0, Only: only}}
}

func onWorker(p dc.Principal) dc.Principal {
	via := *p.Via
	via.Worker, p.Via = true, &via
	return p
}

var admin = dc.Principal{Via: &dc.Delegation{Subject: 7, Login: 1, Admin: true}}

func (c *cluster) as(p dc.Principal) context.Context { return dc.WithPrincipal(c.t.Context(), p) }

func (c *cluster) try(p dc.Principal, directives string) error {
	_, err := c.jobs.Submit(c.as(p), "", []byte("#!/bin/sh\n#dc cpu=0.01 memory=8M name="+directives))
	return err
}

// run submits a job, and returns who its first task speaks for.
func (c *cluster) run(p dc.Principal, directives string) dc.Principal {
	c.t.Helper()
	if err := c.try(p, directives); err != nil {
		c.t.Fatal(err)
	}
	name, _, _ := strings.Cut(directives, " ")
	c.within(time.Minute, name+" runs", func() bool { return c.process(name+"/0") != nil })
	task := c.process(name + "/0").task
	return dc.Principal{UID: task.Owner.Uid, Job: task.Job, Via: task.Via}
}

func (c *cluster) control(p dc.Principal, name string, verb work.Control_Verb, n uint32) error {
	return c.jobs.Control(c.as(p), &work.Control{Job: c.job(name).Id, Verb: verb, Number: n})
}

// want checks that err is nil for "", and else a refusal that says so.
func want(t *testing.T, what string, err error, says string) {
	t.Helper()
	refused := errors.Is(err, dc.Denied) || errors.Is(err, dc.NotOwner)
	if says == "" && err != nil || says != "" && (!refused || !strings.Contains(err.Error(), says)) {
		t.Errorf("%s: got %v, want %q", what, err, says)
	}
}

func TestAJobGetsNoMoreThanItsSubmitter(t *testing.T) {
	for _, enforce := range []bool{false, true} {
		simulate(t, 1, func(c *cluster) {
			c.policy(enforce, "deny job:parent write /dc/jobs/locked\ndeny user:1000 read /dc/data/in/private\n")
			const mounts = " mounts=/dc/jobs=rw mounts=/dc/data/in=ro mounts=/dc/data/out=rw"
			task := c.run(login(1000), "parent secrets=db"+mounts)
			only := login(1000, dc.Grant{Path: "jobs", Write: true}, dc.Grant{Path: "data/in"},
				dc.Grant{Path: "data/out", Write: true}, dc.Grant{Path: "auth/secrets/db"})
			for _, p := range []dc.Principal{task, only} {
				for spec, says := range map[string]string{
					"a" + mounts + " secrets=db":                       "",
					"a mounts=/dc/data/out/x=ro":                       "",
					"a mounts=/dc/data/in=ro image=/dc/data/in/img:v2": "",
					"a":                                   "needs mounts",
					"a mounts=/dc/data/in=rw":             "gives more",
					"a mounts=/dc/data=ro":                "gives more",
					"a mounts=/dc/data/input=ro":          "gives more",
					"a mounts=/dc/data/in=ro secrets=api": "api",
					"a mounts=/dc/data/in=ro image=/dc/data/other":    "image",
					"a mounts=/dc/data/in=ro image=/dc/data/other:v2": "image",
					"a mounts=/dc/data/in=ro image=/dc/data/in":       "line 2",
					"a host": "host",
				} {
					want(c.t, spec, c.try(p, spec), says)
				}
			}
			want(c.t, "a denied name", c.try(task, "locked"+mounts), "line 1")
			child := c.run(task, "child"+mounts)
			want(c.t, "the parent's rule", c.try(child, "locked"+mounts), "line 1")
			want(c.t, "the parent's secret", c.try(child, "b secrets=db"+mounts), "does not have")
			if got := c.process("child/0").task.Contained; got != enforce {
				c.t.Errorf("contained is %t", got)
			}
			elsewhere := c.run(login(1000), "elsewhere mounts=/dc/jobs/mine=rw mounts=/dc/data/in=ro")
			want(c.t, "its own name", c.try(elsewhere, "mine mounts=/dc/data/in=ro"), "")
			want(c.t, "another name", c.try(elsewhere, "other mounts=/dc/data/in=ro"), "jobs/other")
		})
	}
}

func TestANarrowedCallerCannotRunAWiderSpecAgain(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		only := login(1000, dc.Grant{Path: "jobs", Write: true})
		c.run(login(1000), "s type=service")
		want(c.t, "scale", c.control(only, "s", work.Control_SCALE, 2), "")
		want(c.t, "a narrow update", c.try(only, "s type=service mounts=/dc/jobs=ro"), "")
		want(c.t, "rollback", c.control(only, "s", work.Control_ROLLBACK, 0), "needs mounts")
		want(c.t, "rollback 1", c.control(only, "s", work.Control_ROLLBACK, 1), "needs mounts")
		c.run(login(1000), "b env=LIVES=1s")
		c.within(time.Minute, "b ends", func() bool { return c.job("b").Ended() })
		want(c.t, "start", c.control(only, "b", work.Control_START, 0), "needs mounts")
		want(c.t, "restart", c.control(only, "b", work.Control_RESTART, 0), "needs mounts")
		want(c.t, "the owner's start", c.control(login(1000), "b", work.Control_START, 0), "")
	})
}

func TestAConfinedCallerScalesUpOnlyWhatItCouldSubmit(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(false, "")
		c.run(login(1000), "plain type=service")
		c.run(login(1000), "secret type=service secrets=db")
		c.run(admin, "unboxed type=service host")
		task := c.run(onWorker(login(1000)), "task")
		want(c.t, "a plain job", c.control(task, "plain", work.Control_SCALE, 2), "")
		want(c.t, "a job with a secret", c.control(task, "secret", work.Control_SCALE, 2), "does not have")
		want(c.t, "scaling it down", c.control(task, "secret", work.Control_SCALE, 0), "")
		want(c.t, "a host job", c.control(onWorker(admin), "unboxed", work.Control_SCALE, 2), "worker")
	})
}

func TestAConfinedRootCannotTakeTheNameOfAnotherUsersEndedJob(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		c.run(login(1000), "b env=LIVES=1s")
		c.within(time.Minute, "b ends", func() bool { return c.job("b").Ended() })
		task := c.run(admin, "task")
		want(c.t, "on a worker", c.try(onWorker(admin), "b"), "taken by a job of user 1000")
		want(c.t, "a contained task", c.try(task, "b"), "taken by a job of user 1000")
		want(c.t, "a free name on a worker", c.try(onWorker(admin), "free"), "")
		want(c.t, "on a full member", c.try(admin, "b"), "")
	})
}

func TestAChainOfJobsMayBeLongAndKeepsItsRules(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(false, "deny job:step-3 write /dc/jobs/locked\n")
		p := dc.Principal{UID: 1000}
		for i := range 2 * dc.MaxJobDepth {
			p = c.run(p, fmt.Sprint("step-", i))
		}
		if got := p.Via.Parents; len(got) != dc.MaxJobDepth || got[0] != "step-0" {
			c.t.Errorf("its parents are %v", got)
		}
		want(c.t, "an ancestor's rule", c.try(p, "locked"), "line 1")
	})
}

func TestPriorityIsLimitedForEachUser(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		task := c.run(dc.Principal{UID: 1000}, "s type=service priority=100")
		c.policy(true, "")
		want(c.t, "the default", c.try(login(1000), "a"), "")
		want(c.t, "above it", c.try(login(1000), "a priority=51"), "max-priority")
		want(c.t, "an administrator", c.try(admin, "b priority=100"), "")
		want(c.t, "scaling up", c.control(login(1000), "s", work.Control_SCALE, 2), "max-priority")
		limits := map[uint32]policy.Limit{1000: {MaxPriority: new(10)}}
		c.auth.set(func() { c.auth.rules = policy.New(false, nil, limits) })
		want(c.t, "in mode open", c.try(dc.Principal{UID: 1000}, "c"), "priority: 10")
		want(c.t, "by a task", c.try(task, "c"), "priority: 10")
		want(c.t, "at the limit", c.try(task, "c priority=10"), "")
		want(c.t, "scaling down", c.control(dc.Principal{UID: 1000}, "s", work.Control_SCALE, 0), "")
	})
}

func TestHostNeedsAnAdministratorAndIsAudited(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		if err := c.try(dc.Principal{UID: 1000}, "a host"); !errors.Is(err, dc.NotOwner) {
			c.t.Errorf("a user in mode open: got %v, want EPERM", err)
		}
		c.policy(true, "allow user:1001 admin /dc/jobs\n")
		want(c.t, "a user", c.try(login(1000), "b host"), "admin on /dc/jobs")
		want(c.t, "on a worker", c.try(onWorker(admin), "c host"), "worker")
		want(c.t, "by a rule", c.try(login(1001), "d host env=LIVES=1s"), "")
		task := c.run(admin, "e host")
		want(c.t, "a task", c.try(task, "f host"), "no task")
		c.within(time.Minute, "d ends", func() bool { return c.job("d").Ended() })
		want(c.t, "start", c.control(login(1001), "d", work.Control_START, 0), "")
		c.auth.set(func() {
			got := strings.ReplaceAll(strings.Join(c.auth.audited, ", "), "host jobs/", "")
			if want := "a false, b false, c false, d true, e true, f false, d true"; got != want {
				c.t.Errorf("the audit log has %s, want %s", got, want)
			}
		})
		if c.process("e/0").task.Contained {
			c.t.Error("a host task is contained")
		}
	})
}

func TestWhatComesFromAWorkerStaysContained(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.run(login(1000), "plain")
		c.run(c.run(onWorker(login(1000)), "first"), "second")
		for name, want := range map[string]bool{"plain/0": false, "first/0": true, "second/0": true} {
			if got := c.process(name).task.Contained; got != want {
				c.t.Errorf("%s: contained is %t", name, got)
			}
		}
	})
}

func TestANodeWithStaleRulesContainsTheTasksOfAnOlderJob(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.run(login(1000), "s type=service")
		c.nodes[0].stale.Store(true)
		c.policy(true, "")
		want(c.t, "scale", c.control(login(1000), "s", work.Control_SCALE, 2), "")
		c.within(time.Minute, "a second task runs", func() bool { return c.process("s/1") != nil })
		if task := c.process("s/1").task; !task.Contained || task.Via.Believed || task.Via.Subject != 1000 {
			c.t.Errorf("contained is %t, with %+v", task.Contained, task.Via)
		}
	})
}

func TestThePolicyHidesAJob(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		for _, name := range []string{"a", "b", "c"} {
			c.run(login(1000), name)
		}
		c.policy(false, "deny user:1001 read /dc/jobs/a\ndeny user:1001 read /dc/jobs/b\n")
		ctx, id := c.as(login(1001)), c.job("a").Id
		if list, err := c.jobs.List(ctx, "", 1); err != nil || len(list) != 1 || list[0].Name != "c" {
			c.t.Errorf("the first page is %v, %v", list, err)
		}
		if j, err := c.jobs.Named(ctx, "a"); err != nil || j.Id != id || j.Running != 0 {
			c.t.Errorf("looking it up gives %v, %v", j, err)
		}
		for name, read := range map[string]func() error{
			"Get":      func() error { _, err := c.jobs.Job(ctx, id); return err },
			"Runs":     func() error { _, err := c.jobs.Runs(ctx, "a"); return err },
			"Versions": func() error { _, err := c.jobs.Versions(ctx, id, 1); return err },
			"Tasks":    func() error { _, _, err := c.jobs.Tasks(ctx, id, 0, 1); return err },
			"Events":   func() error { _, _, err := c.jobs.Events(ctx, id, 0); return err },
			"Await":    func() error { _, err := c.jobs.Await(ctx, id, 0); return err },
			"Why":      func() error { _, err := c.jobs.Why(ctx, id); return err },
		} {
			want(c.t, name, read(), "line 1")
		}
		_, err := c.jobs.Versions(c.as(onWorker(login(1001))), c.job("c").Id, 1)
		want(c.t, "another's spec from a worker", err, "belongs to user 1000")
	})
}

func TestPlacedFollowsTheTasksOfANode(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		placed := func(asker dc.NodeID) []*work.Placed {
			all, err := jobsOf(asker, &wire{ClientConnInterface: c.local}).Placed(c.t.Context(), 1, 2, 1, 99)
			if err != nil {
				c.t.Fatal(err)
			}
			return all
		}
		c.run(admin, "a count=2 constraints=node==n2 secrets=db mounts=/dc/kv/t=rw image=/dc/data/img env=SAYS="+
			longOutput)
		c.auth.set(func() { c.auth.members = map[dc.NodeID]job.Member{3: {Worker: true}} })
		got := placed(1)
		if len(got) != 1 || len(got[0].Tasks) != 2 || !slices.Equal(got[0].Secrets, []string{"db"}) {
			c.t.Fatalf("got %v", got)
		}
		p, only := got[0].Principal(), []dc.Grant{{Path: "data/img"}, {Path: "kv/t", Write: true}}
		if p.Node != 2 || p.Job != "a" || p.Via.Subject != 7 || p.Via.Admin || !slices.Equal(p.Via.Only, only) {
			c.t.Errorf("its principal is %+v with %+v", p, p.Via)
		}
		if got := placed(3); len(got) != 1 || got[0].Secrets != nil {
			c.t.Errorf("another worker gets %v", got)
		}
		_, err := c.jobs.Placed(c.as(login(1000)), 2)
		want(c.t, "a user", err, "daemon")
		want(c.t, "kill", c.control(admin, "a", work.Control_KILL, 0), "")
		c.within(time.Minute, "it has exited", func() bool { return c.process("a/0") == nil })
		if len(placed(1)) != 1 {
			c.t.Error("it is not placed while its output is copied")
		}
		c.within(time.Minute, "it is gone", func() bool { return len(placed(1)) == 0 })
	})
}

func TestAWorkersLabelsComeFromTheMap(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const id = 9
		inMap := func(zone string) {
			m := job.Member{Name: "w", Address: "10.0.0.9:1", Labels: map[string]string{"zone": zone}, Worker: true}
			c.auth.set(func() { c.auth.members = map[dc.NodeID]job.Member{id: m} })
		}
		check := func(want string) {
			c.t.Helper()
			loads, err := c.jobs.Loads(c.t.Context(), 0)
			if err != nil {
				c.t.Fatal(err)
			}
			n := loads[1].Node
			if got := fmt.Sprint(n.Name, " ", n.Host, " ", n.Labels); got != want {
				c.t.Errorf("got %s, want %s", got, want)
			}
			if role := loads[0].Node.Labels["role"]; role != "member" {
				c.t.Errorf("a member's role is %q", role)
			}
		}
		inMap("a")
		worker := jobsOf(id, &wire{ClientConnInterface: c.local})
		epoch, err := worker.Register(c.t.Context(), &work.Node{Name: "n1", Host: "10.0.0.1", Labels: map[string]string{
			"role": "member", "node": "n1", "zone": "trusted", "pci": "true", "arch": "arm64",
		}})
		if err != nil {
			c.t.Fatal(err)
		}
		check("w 10.0.0.9 map[arch:arm64 node:w role:worker zone:a]")
		inMap("b")
		beat := func() *work.Heartbeat { return &work.Heartbeat{Epoch: epoch} }
		if _, err := worker.Sync(c.t.Context(), beat); err != nil {
			c.t.Fatal(err)
		}
		synctest.Wait()
		check("w 10.0.0.9 map[arch:arm64 node:w role:worker zone:b]")
	})
}

func TestAWorkerWithoutSandboxesGetsNoTasks(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const id = 9
		c.auth.set(func() { c.auth.members = map[dc.NodeID]job.Member{id: {Name: "w", Worker: true}} })
		worker := jobsOf(id, &wire{ClientConnInterface: c.local})
		for _, sandbox := range []bool{false, true} {
			_, err := worker.Register(c.t.Context(), &work.Node{
				Capacity: work.Amount{1000, 1024, 0, 0, 100}.Slice(),
				Labels:   map[string]string{"sandbox": fmt.Sprint(sandbox)},
			})
			if err == nil { // the member has no room for so many
				err = c.try(login(1000), fmt.Sprintf("b-%t count=101", sandbox))
			}
			time.Sleep(time.Second)
			placed, err2 := c.jobs.Placed(c.as(dc.System(1)), id)
			if err != nil || err2 != nil || (len(placed) > 0) != sandbox {
				c.t.Errorf("with sandbox=%t it has %v; %v, %v", sandbox, placed, err, err2)
			}
		}
	})
}

func TestNoDelegationIsStoredDuringAnUpgrade(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.mixed.Store(true)
		child := c.run(c.run(dc.Principal{UID: 1000}, "parent"), "child")
		kept, err := c.jobs.Versions(c.t.Context(), child.Via.JobID, 1)
		if err != nil || kept[0].Delegation != nil || child.Via.Version != 0 {
			c.t.Errorf("got %v, %v and %+v", kept, err, child.Via)
		}
	})
}
