package fleet

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc/retry"
	"missingos/srv/doctor"
)

var (
	nodes   = flag.Int("nodes", 20, "the number of daemons; from 18 on, doctor calls only some of the peers")
	without = flag.String("without", "", "the parts to leave out, of doctor, rolling, killed and paused")
)

const (
	members = 5
	outage  = 30 * time.Second
	// A return is measured for this long at least, so that what follows the first heartbeats counts too.
	returnWindow = 15 * time.Second
	idleWindow   = 10 * time.Second
)

func TestAFleetWorksThroughRestartsAndOutages(t *testing.T) {
	f := newFleet(t, *nodes)
	f.step("the workers join", func() {
		began := time.Now()
		f.JoinWorkers()
		f.notePIDs()
		f.awaitAll(began)
	})
	f.step("work on every node", f.work)
	f.step("idle", func() { time.Sleep(idleWindow) })
	for _, part := range []struct {
		name string
		do   func()
	}{
		{"doctor", func() { f.step("dcctl doctor", f.examine) }},
		{"rolling", func() { f.step("a rolling restart", f.restartAll) }},
		{"killed", func() { f.withoutMembers("killed", f.Kill) }},
		{"paused", func() { f.withoutMembers("paused", f.Pause) }},
	} {
		if !strings.Contains(*without, part.name) {
			part.do()
		}
	}
	f.step("all stop", f.stopAll)
}

// work runs testdata/work.sh on every node, and checks that each of its effects is there once for each node.
func (f *fleet) work() {
	f.rounds++
	round := fmt.Sprint("round", f.rounds)
	script, err := os.ReadFile("testdata/work.sh")
	f.must(err)
	f.sh(`mkdir -p data/$1/nodes kv/$1 topics/$1; echo 0 >data/$1/count; printf %s "$2" >jobs/new`,
		round, strings.ReplaceAll(string(script), "ROUND", round))
	if got := f.sh("cat jobs/$1/wait", round); got != "succeeded\n" {
		f.T.Fatalf("the job has %s%s", got, f.sh("cat jobs/$1/{status,why}; head -20 jobs/$1/log", round))
	}
	for _, read := range []string{
		"cat data/$1/nodes/*", "cat kv/$1/*", "cat data/$1/lines", "cat topics/$1/log", "cut -d' ' -f2- jobs/$1/log",
	} {
		if diff := cmp.Diff(slices.Sorted(strings.FieldsSeq(f.sh(read, round))), f.names()); diff != "" {
			f.T.Errorf("%s in %s (-got +want):\n%s", read, round, diff)
		}
	}
	if got := f.sh("cat data/$1/count", round); got != fmt.Sprintln(f.size) {
		f.T.Errorf("%d nodes have counted to %s", f.size, got)
	}
}

// examine runs dcctl doctor, which must find all nodes connected, and must not cost any node the quorum.
func (f *fleet) examine() {
	const lost = "quorum lost"
	before := f.logged(lost)
	var out []byte
	f.whileWriting(func() { out, _ = f.dcctl("doctor", "--json").Output() }) // disks in memory make it exit with 3
	var report struct{ Findings []doctor.Finding }
	f.must(json.Unmarshal(out, &report))
	for _, check := range []string{"nodes", "network", "firewall", "quorum"} {
		found := slices.DeleteFunc(slices.Clone(report.Findings), func(d doctor.Finding) bool { return d.Check != check })
		if len(found) != 1 || found[0].Level != doctor.OK {
			f.T.Errorf("the check %s has %d findings: %+v", check, len(found), found[:min(len(found), 3)])
		}
	}
	f.awaitAll(time.Now())
	if after := f.logged(lost); after != before {
		f.T.Errorf("the daemons have logged %q %d times", lost, after-before)
	}
}

func (f *fleet) restartAll() {
	const restarting = "msg=restarting"
	f.whileWriting(func() {
		if out, err := f.dcctl("node", "restart", "--rolling").CombinedOutput(); err != nil {
			f.T.Errorf("%v:\n%s", err, out[max(0, len(out)-2000):])
		}
	})
	for node := 1; node <= f.size; node++ {
		if times := strings.Count(f.Log(node), restarting); times != 1 {
			f.T.Fatalf("n%d has restarted %d times", node, times)
		}
	}
	f.awaitAll(time.Now())
}

// withoutMembers takes all full members away for a while. The workers must come back by themselves, and work.
func (f *fleet) withoutMembers(how string, takeAway func(nodes ...int) (giveBack func())) {
	var giveBack func()
	f.step("the members are "+how, func() {
		giveBack = takeAway(f.numbers()[:members]...)
		f.notePIDs()
		time.Sleep(outage)
	})
	f.step("they return", func() {
		began := time.Now()
		giveBack()
		f.notePIDs()
		f.Await("a write to each tree", func() error {
			_, err := f.Sh("echo x >data/round1/back; echo x >kv/round1/back; echo x >lock/back")
			return err
		})
		wrote := time.Since(began)
		f.awaitAll(began)
		f.T.Logf("writes worked after %.1f s, and all nodes were up after %.1f s",
			wrote.Seconds(), time.Since(began).Seconds())
		time.Sleep(returnWindow - time.Since(began))
	})
	f.step("work on every node", f.work)
}

// whileWriting writes a row on a member twice a second while do runs. No write may fail.
func (f *fleet) whileWriting(do func()) {
	ctx, stop := context.WithCancel(f.T.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		var longest time.Duration
		for retry.Sleep(ctx, time.Second/2) {
			began := time.Now()
			if _, err := f.Sh("echo x >kv/round1/meanwhile"); err != nil {
				f.T.Errorf("a write has failed after %v: %v", time.Since(began), err)
			}
			longest = max(longest, time.Since(began))
		}
		f.T.Logf("the longest write took %.1f s", longest.Seconds())
	})
	do()
}
