//go:build long

package linear

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// A processDoor publishes, takes and settles through processes, and kills some of them at work.
type processDoor struct {
	fileDoor
	killed *atomic.Int64
}

func (p processDoor) run(ctx context.Context, script string, args ...string) ([]byte, error) {
	if rand.N(10) == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, rand.N(20*time.Millisecond))
		defer cancel()
	}
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-ec", script, "sh"}, args...)...)
	out, err := cmd.Output()
	if cmd.ProcessState != nil && !cmd.ProcessState.Exited() {
		p.killed.Add(1)
	}
	return out, err
}

func (p processDoor) publish(ctx context.Context, items []Item) error {
	pause(ctx, 200*time.Millisecond) // readers need two processes for each message, and must keep up
	_, err := p.run(ctx, `exec 3<>"$1"; printf %s "$2" >&3; exec cat <&3`,
		p.path(".dc/produce"), string(produceRequest(items)))
	return err
}

func (p processDoor) take(ctx context.Context) (Item, int, func(string) error) {
	out, err := p.run(ctx, `exec dd bs=4096 count=1 <"$1"`, p.path("groups/g/take.json"))
	var m struct {
		ID, Value  string
		Deliveries int
	}
	if err != nil || json.Unmarshal(out, &m) != nil {
		return Item{}, 0, nil
	}
	return parseItem(m.Value), m.Deliveries, func(verb string) error {
		_, err := p.run(ctx, `echo "$2" >"$1"`, p.path("groups/g/"+verb), m.ID)
		return err
	}
}

// firewall adds a rule to the input of a node, and returns how to remove it.
func (s *site) firewall(node int, rule string) (heal func()) {
	s.nets[node].sh(`nft 'add table inet gray; add chain inet gray in { type filter hook input priority 0; }; %s'`,
		"add rule inet gray in "+rule)
	return func() { s.nets[node].sh("nft delete table inet gray") }
}

// starve lets a daemon run for a tenth of the time, in pauses that are too short for an election.
func (s *site) starve(node int) (heal func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var starving sync.WaitGroup
	starving.Go(func() {
		for pause(ctx, 100*time.Millisecond) {
			_ = s.daemons[node].Signal(syscall.SIGSTOP)
			pause(ctx, 900*time.Millisecond)
			_ = s.daemons[node].Signal(syscall.SIGCONT)
		}
	})
	return func() { cancel(); starving.Wait() }
}

// healthyLeader waits until no fault is reported, and gives the leader of a group.
func (s *site) healthyLeader(group string) (leader int) {
	await(s.t, "a healthy cluster", func() bool {
		_, exit := s.dcctl(1, "status")
		leader = s.leaders(1)[group]
		return exit == 0 && leader != 0
	})
	return leader
}

// awaitReport waits until the status and the log of node from name its link to node to.
func (s *site) awaitReport(from, to int, status, logged string) {
	line := fmt.Sprintf("n%d %s n%d at %s:7770\n", from, status, to, address(to))
	await(s.t, "the status line "+line, func() bool {
		out, exit := s.dcctl(from, "status")
		return exit == 4 && strings.Contains(out, line)
	})
	log, err := os.ReadFile(s.path(from, "log"))
	if want := fmt.Sprintf("msg=%q node=n%d peer=n%d", logged, from, to); !strings.Contains(string(log), want) {
		s.t.Errorf("the log of node %d lacks %s (%v)", from, want, err)
	}
}

// failOver hurts the leader of a group. It must lose all its groups, be named, and get none back while it is hurt.
func (s *site) failOver(group string, hurt func(node int) (heal func()), status, logged string) {
	gray := s.healthyLeader(group)
	healthy := 1 + gray%3
	defer hurt(gray)()
	began := time.Now()
	leads := func(leaders map[string]int) bool { return slices.Contains(slices.Collect(maps.Values(leaders)), gray) }
	await(s.t, "other leaders", func() bool { l := s.leaders(healthy); return l != nil && !leads(l) })
	s.t.Logf("n%d, the leader of %s, leads nothing after %v (%s)", gray, group, time.Since(began), logged)
	s.awaitReport(healthy, gray, status, logged)
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if l := s.leaders(healthy); leads(l) {
			s.t.Fatalf("n%d leads again: %v", gray, l)
		}
		if err := os.WriteFile(s.path(healthy, "dc/kv/gray/row"), []byte("x"), 0o644); err != nil {
			s.t.Fatal(err)
		}
	}
}

// oneBadFollower keeps one follower from reaching the leader of meta, which must stay.
func (s *site) oneBadFollower() {
	leader := s.healthyLeader("meta")
	follower := 1 + leader%3
	defer s.firewall(leader, "ip saddr "+address(follower)+" tcp dport 7770 drop")()
	for end := time.Now().Add(12 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if now := s.leaders(leader)["meta"]; now != 0 && now != leader {
			s.t.Fatalf("n%d has taken meta from n%d", now, leader)
		}
	}
	line := fmt.Sprintf("n%d cannot reach n%d", follower, leader)
	if out, exit := s.dcctl(leader, "status"); exit != 4 || !strings.Contains(out, line) {
		s.t.Errorf("got exit status %d and\n%s\nwant 4 and %q", exit, out, line)
	}
}

// taskPIDs waits until the three tasks of the job run, and gives their process ids.
func (s *site) taskPIDs() (pids []string) {
	await(s.t, "the tasks", func() bool {
		pids = nil
		for i := range 3 {
			pid, _ := os.ReadFile(s.path(1, "dc/jobs/gray/tasks", fmt.Sprint(i), "pid"))
			pids = append(pids, strings.TrimSpace(string(pid)))
		}
		status, _ := os.ReadFile(s.path(1, "dc/jobs/gray/status"))
		return strings.Contains("\n"+string(status), "\nrunning 3") && !slices.Contains(pids, "")
	})
	return pids
}

func TestQueueAndTasksThroughGrayFailures(t *testing.T) {
	s := startSite(t)
	s.healthyLeader("meta")
	var killed atomic.Int64
	at := func(node int) processDoor { return processDoor{fileDoor(s.path(node, "dc/topics/gray")), &killed} }
	job := "name: gray\ntype: service\ncount: 3\ncpu: 0.1\ncommand: [sleep, \"3600\"]\n"
	err := errors.Join(os.MkdirAll(at(1).path("groups/g"), 0o755),
		os.WriteFile(at(1).path("groups/g/ctl"), fmt.Appendln(nil, "visibility", queueVisibility), 0),
		os.WriteFile(at(1).path(".dc/ctl"), fmt.Appendln(nil, "partitions", queuePartitions), 0),
		os.Mkdir(s.path(1, "dc/kv/gray"), 0o755), os.WriteFile(s.path(1, "dc/jobs/new"), []byte(job), 0))
	if err != nil {
		t.Fatal(err)
	}
	before := s.taskPIDs()
	drop := func(node int) func() { return s.firewall(node, "tcp dport 7770 drop") }
	reject := func(node int) func() { return s.firewall(node, "tcp dport 7770 reject with tcp reset") }
	runQueue(t, func(node int) door { return at(node) },
		func() { s.failOver("meta", drop, "cannot reach", "cannot reach a node") },
		func() { s.failOver("jobs", reject, "cannot reach", "cannot reach a node") },
		func() { s.failOver("topic/0", s.starve, "gets very slow answers from", "a node answers very slowly") },
		func() { s.oneBadFollower(); s.healthyLeader("meta") },
	)
	// A task's lease can end before the jobs group has a new leader. It must then run again.
	t.Logf("the tasks' processes were %v, and are %v", before, s.taskPIDs())
	t.Log(killed.Load(), "producers and consumers were killed")
}
