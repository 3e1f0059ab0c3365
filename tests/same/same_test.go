package same

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"
)

var settleTimeout = flag.Duration("settle-timeout", stepTimeout, "how long two pictures may go on differing")

// fullMembers is enough for the code 2+2, and for a recovery in which a survivor has each block.
const fullMembers = 4

func TestASmallClusterIsTheSameAfterARestore(t *testing.T) {
	c := newCluster(t, today, 1)
	fresh, err := c.walk()
	must(t, err)
	c.setUp()
	before := c.steadyPicture()
	checkSettings(t, fresh, before)
	checkRunningPatterns(t, before)
	c.restore()
	c.awaitSame(before, restore)
}

func TestAClusterIsTheSameAfterEachEvent(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	cases := []struct {
		from   version
		happen func(*cluster)
		events []event // the first names the case
	}{
		{today, (*cluster).restore, []event{restore}},
		{release, (*cluster).restore, []event{oldBackup, restore, upgrade}},
		{today, (*cluster).recover, []event{recovery}},
		{today, (*cluster).replace, []event{replacement}},
		{release, (*cluster).upgrade, []event{upgrade}},
	}
	var (
		mu   sync.Mutex
		used = map[event][]excuse{}
	)
	t.Cleanup(func() {
		if len(used) == len(cases) && !t.Failed() {
			checkAllUsed(t, used)
		}
	})
	for _, tc := range cases {
		t.Run(string(tc.events[0]), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, tc.from, fullMembers)
			c.setUp()
			before := c.steadyPicture()
			tc.happen(c)
			matched := c.awaitSame(before, tc.events...)
			mu.Lock()
			defer mu.Unlock()
			used[tc.events[0]] = matched
		})
	}
}

// checkAllUsed fails for a pattern of the manual that has excused nothing, and for a row that one of its events has not
// needed.
func checkAllUsed(t *testing.T, used map[event][]excuse) {
	all := slices.Concat(slices.Collect(maps.Values(used))...)
	for _, e := range manualExcuses(t) {
		if !slices.ContainsFunc(all, func(u excuse) bool { return u.row == e.row && u.pattern == e.pattern }) {
			t.Errorf("%s: %s in the row %q matches no difference", manualPage, e.pattern, e.row)
		}
		for _, ev := range e.events {
			if !slices.ContainsFunc(used[ev], func(u excuse) bool { return u.row == e.row }) {
				t.Errorf("%s: nothing in the row %q differs after the %s", manualPage, e.row, ev)
			}
		}
	}
}

// checkRunningPatterns fails for a line of testdata/running.txt that names no fact.
func checkRunningPatterns(t *testing.T, p picture) {
	facts := differences(picture{}, p)
	for _, e := range runningExcuses(t) {
		if !slices.ContainsFunc(facts, e.matcher(p.liveJobs())) {
			t.Errorf("testdata/running.txt: %s matches no fact", e.pattern)
		}
	}
}

// steadyPicture takes pictures until two in a row are the same.
func (c *cluster) steadyPicture() picture {
	last, err := c.takePicture()
	must(c.t, err)
	c.await("the cluster is steady", func(p picture) error {
		left, _ := compare(last, p, runningExcuses(c.t))
		last = p
		return asError(left)
	})
	c.keep("before", last)
	checkPremises(c.t, last)
	return last
}

// awaitSame takes pictures until one differs only as it may after the events. It returns the excuses that it needs.
func (c *cluster) awaitSame(before picture, events ...event) (used []excuse) {
	c.note("the event is over")
	defer c.checkNodeFiles()
	excuses := runningExcuses(c.t)
	for _, e := range manualExcuses(c.t) {
		if slices.ContainsFunc(events, func(ev event) bool { return slices.Contains(e.events, ev) }) {
			excuses = append(excuses, e)
		}
	}
	c.await("the cluster is the same", func(after picture) error {
		var left []difference
		if left, used = compare(before, after, excuses); len(left) > 0 {
			c.keep("after", after)
		}
		return asError(left)
	})
	return used
}

func (c *cluster) await(what string, check func(picture) error) {
	c.t.Helper()
	for deadline := time.Now().Add(*settleTimeout); ; {
		late := time.Now().After(deadline)
		p, err := c.takePicture()
		if err == nil {
			err = check(p)
		}
		switch {
		case err == nil:
			c.note(what)
			return
		case late:
			c.t.Fatalf("waiting until %s: %v", what, err)
		}
		c.note(fmt.Sprintf("not yet: %.400v", err))
	}
}
