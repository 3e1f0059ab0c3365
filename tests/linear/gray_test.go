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
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/unpolled"
	"missingos/tests/need"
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

// firewall adds a rule to the input or output of a node, and returns how to remove it.
func (s *site) firewall(node int, hook, rule string) (heal func()) {
	s.nets[node].Sh(`nft 'add table inet gray; add chain inet gray c { type filter hook %s priority 0; }; %s'`,
		hook, "add rule inet gray c "+rule)
	return func() { s.nets[node].Sh("nft delete table inet gray") }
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

// A symptom is how the status and the caller's log describe a faulty link.
type symptom struct{ status, logged string }

var (
	unreachable = symptom{"cannot reach", "cannot reach a node"}
	slow        = symptom{"gets very slow answers from", "a node answers very slowly"}
)

// awaitReport waits until the status at a node, and the log of node from, name the link from that to node to.
func (s *site) awaitReport(at, from, to int, want symptom) {
	line := fmt.Sprintf("n%d %s n%d at %s:7770\n", from, want.status, to, address(to))
	await(s.t, "the status line "+line, func() bool {
		out, exit := s.dcctl(at, "status")
		return exit == 4 && strings.Contains(out, line)
	})
	log, err := os.ReadFile(s.path(from, "log"))
	if want := fmt.Sprintf("msg=%q node=n%d peer=n%d", want.logged, from, to); !strings.Contains(string(log), want) {
		s.t.Errorf("the log of node %d lacks %s (%v)", from, want, err)
	}
}

// A grayFailure hurts one node.
type grayFailure struct {
	name     string
	hurt     func(node int) (heal func())
	symptom  symptom
	outgoing bool // the hurt node's calls fail, not those to it
}

// failOver hurts the leader of a group. It must lose all its groups, be named, and get none back while it is hurt.
// The tasks of the other nodes must go on.
func (s *site) failOver(group string, f grayFailure) {
	gray := s.healthyLeader(group)
	healthy := 1 + gray%3
	defer s.keepsTasks(gray)()
	defer f.hurt(gray)()
	began := time.Now()
	leads := func(leaders map[string]int) bool { return slices.Contains(slices.Collect(maps.Values(leaders)), gray) }
	await(s.t, "other leaders", func() bool { l := s.leaders(healthy); return l != nil && !leads(l) })
	s.t.Logf("n%d, the leader of %s, leads nothing after %v (%s)", gray, group, time.Since(began), f.name)
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if l := s.leaders(healthy); leads(l) {
			s.t.Fatalf("n%d leads again: %v", gray, l)
		}
		if err := unpolled.WriteFile(s.path(healthy, "dc/kv/gray/row"), []byte("x"), 0o644); err != nil {
			s.t.Fatal(err)
		}
	}
	if f.outgoing {
		s.awaitReport(healthy, gray, healthy, f.symptom)
	} else {
		s.awaitReport(healthy, healthy, gray, f.symptom)
	}
}

// oneBadFollower keeps one follower from reaching the leader of meta, which must stay. Then it blocks the other
// direction too, so that only the third node hears from both.
func (s *site) oneBadFollower() {
	leader := s.healthyLeader("meta")
	follower := 1 + leader%3
	third := 1 + follower%3
	defer s.keepsTasks(leader, follower)() // either may lead jobs
	defer s.firewall(leader, "input", "ip saddr "+address(follower)+" tcp dport 7770 drop")()
	for end := time.Now().Add(12 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if now := s.leaders(leader)["meta"]; now != 0 && now != leader {
			s.t.Fatalf("n%d has taken meta from n%d", now, leader)
		}
	}
	s.awaitReport(leader, follower, leader, unreachable)
	defer s.firewall(follower, "input", "ip saddr "+address(leader)+" tcp dport 7770 drop")()
	s.awaitReport(third, leader, follower, unreachable)
	s.awaitReport(third, follower, leader, unreachable)
}

// A taskProcess is the process of a running task.
type taskProcess struct{ node, pid string }

// tasks waits until the three tasks of the job run, and gives their processes.
func (s *site) tasks() (all [3]taskProcess) {
	read := func(names ...string) string {
		text, _ := unpolled.ReadFile(filepath.Join(s.path(1, "dc/jobs/gray"), filepath.Join(names...)))
		return strings.TrimSpace(string(text))
	}
	await(s.t, "the tasks", func() bool {
		for i := range all {
			all[i] = taskProcess{read("tasks", fmt.Sprint(i), "node"), read("tasks", fmt.Sprint(i), "pid")}
			if all[i].node == "" || !all[i].alive() {
				return false
			}
		}
		return strings.Contains("\n"+read("status"), "\nrunning 3")
	})
	return all
}

func (p taskProcess) alive() bool {
	command, _ := os.ReadFile("/proc/" + p.pid + "/cmdline")
	return p.pid != "" && len(command) > 0
}

// keepsTasks returns a check that no task has been restarted, except on the given nodes.
func (s *site) keepsTasks(except ...int) (check func()) {
	before := s.tasks()
	return func() {
		if s.t.Failed() {
			return
		}
		s.healthyLeader("jobs")
		for i, now := range s.tasks() {
			hurt := slices.ContainsFunc(except, func(n int) bool { return before[i].node == fmt.Sprint("n", n) })
			if now != before[i] && !hurt {
				s.t.Errorf("task %d on a healthy node was restarted: got process %v, want %v", i, now, before[i])
			}
		}
	}
}

func TestQueueAndTasksThroughGrayFailures(t *testing.T) {
	need.Program(t, "nft")
	if !inOwnNetwork(t) {
		return
	}
	s := startSite(t)
	s.healthyLeader("meta")
	var killed atomic.Int64
	at := func(node int) processDoor { return processDoor{fileDoor(s.path(node, "dc/topics/gray")), &killed} }
	job := "name: gray\ntype: service\ncount: 3\ncpu: 0.1\ncommand: [sleep, \"3600\"]\n"
	err := errors.Join(os.MkdirAll(at(1).path("groups/g"), 0o755),
		unpolled.WriteFile(at(1).path("groups/g/ctl"), fmt.Appendln(nil, "visibility", queueVisibility), 0),
		unpolled.WriteFile(at(1).path(".dc/ctl"), fmt.Appendln(nil, "partitions", queuePartitions), 0),
		os.Mkdir(s.path(1, "dc/kv/gray"), 0o755), unpolled.WriteFile(s.path(1, "dc/jobs/new"), []byte(job), 0))
	if err != nil {
		t.Fatal(err)
	}
	t.Log("the tasks are", s.tasks())
	firewall := func(hook, verdict string) func(node int) func() {
		return func(node int) func() { return s.firewall(node, hook, "tcp dport 7770 "+verdict) }
	}
	drop := grayFailure{name: "incoming dropped", hurt: firewall("input", "drop"), symptom: unreachable}
	reject := grayFailure{name: "incoming reset", hurt: firewall("input", "reject with tcp reset"), symptom: unreachable}
	mute := grayFailure{name: "outgoing dropped", hurt: firewall("output", "drop"), symptom: unreachable, outgoing: true}
	runQueue(t, func(node int) door { return at(node) },
		func() { s.failOver("meta", drop) },
		func() { s.failOver("jobs", reject) },
		func() { s.failOver("topic/0", grayFailure{name: "starved", hurt: s.starve, symptom: slow}) },
		func() { s.failOver("jobs", mute) },
		s.oneBadFollower,
	)
	t.Log(killed.Load(), "producers and consumers were killed")
}
