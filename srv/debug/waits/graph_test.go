package waits

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"missingos/fs/locktable"
	"missingos/srv/dc"
	"missingos/srv/debug/waits/waitspb"
)

// A testTask has one thread, and a node of its own.
type testTask struct {
	holds, wants *waitspb.Lock
	version      uint64
}

func testLock(name string, exclusive bool, bytes ...uint64) *waitspb.Lock {
	l := &waitspb.Lock{Id: &waitspb.LockID{Name: []byte(name)}, End: locktable.End, Exclusive: exclusive, Owner: 1}
	if len(bytes) == 2 {
		l.Start, l.End = bytes[0], bytes[1]
	}
	return l
}

func snapshotOf(tasks ...testTask) *snapshot {
	s := newSnapshot(nil)
	for i, task := range tasks {
		t := &waitspb.Thread{Id: 7, Version: task.version, Kind: string(Running)}
		if task.wants != nil {
			t.Kind, t.Lock, t.Object = string(Lock), task.wants, string(task.wants.Id.Name)
		}
		s.add(fmt.Sprint("n", i), &waitspb.SampleReply{
			Processes: []*waitspb.Process{
				{Pid: 7, Job: "j", Task: uint32(i), InJob: true, Threads: []*waitspb.Thread{t}},
			},
			Holds: []*waitspb.Hold{{Lock: task.holds, Locker: 7, Releasers: []uint32{7}}},
		})
	}
	return s
}

func TestOnlyWhatLastedMakesACycle(t *testing.T) {
	a, b := testLock("a", true), testLock("b", true)
	now := snapshotOf(testTask{a, b, 1}, testTask{b, a, 1})
	for name, c := range map[string]struct {
		before testTask
		want   int
	}{
		"nothing has changed":        {testTask{b, a, 1}, 1},
		"it was another request":     {testTask{b, a, 2}, 0},
		"it did not wait yet":        {testTask{b, nil, 1}, 0},
		"it did not hold the lock":   {testTask{nil, a, 1}, 0},
		"it held the lock as shared": {testTask{testLock("b", false), a, 1}, 0},
	} {
		deadlocks, suspects := findCycles(snapshotOf(testTask{a, b, 1}, c.before), now)
		if len(deadlocks) != c.want || len(suspects) != 0 {
			t.Errorf("%s: got %d deadlocks and %d suspects, want %d and 0", name, len(deadlocks), len(suspects), c.want)
		}
	}
}

func TestARangeOfARowCoversTheRowForOtherNodes(t *testing.T) {
	for name, want := range map[string]int{"file": 0, dc.RowLock(1, "key", false): 1} {
		b := testLock("b", true)
		s := snapshotOf(testTask{testLock(name, true, 0, 9), b, 1}, testTask{b, testLock(name, true, 10, 19), 1})
		if got, _ := findCycles(s, s); len(got) != want {
			t.Errorf("%s: got %d deadlocks, want %d", name, len(got), want)
		}
	}
}

// The model lets every task finish that can get its lock, until none can.
func TestDeadlocksAreThoseOfAModel(t *testing.T) {
	lock := rapid.Custom(func(t *rapid.T) *waitspb.Lock {
		name := rapid.SampledFrom([]string{"", "a", "b", "c"}).Draw(t, "name")
		start := rapid.Uint64Max(2).Draw(t, "start")
		if name == "" {
			return nil
		}
		return testLock(name, rapid.Bool().Draw(t, "exclusive"), start, start+1)
	})
	rapid.Check(t, func(t *rapid.T) {
		tasks, left := make([]testTask, 8), map[uint32]bool{}
		for i := range tasks {
			tasks[i], left[uint32(i)] = testTask{holds: lock.Draw(t, "holds"), wants: lock.Draw(t, "wants")}, true
		}
		blocks := func(holder, waiter uint32) bool {
			h, w := tasks[holder].holds, tasks[waiter].wants
			return holder != waiter && h != nil && w != nil && decodeID(h.Id) == decodeID(w.Id) &&
				(h.Exclusive || w.Exclusive) && max(h.Start, w.Start) <= min(h.End, w.End)
		}
		for range tasks {
			maps.DeleteFunc(left, func(waiter uint32, _ bool) bool {
				holders := slices.Collect(maps.Keys(left))
				return !slices.ContainsFunc(holders, func(h uint32) bool { return blocks(h, waiter) })
			})
		}
		s := snapshotOf(tasks...)
		deadlocks, _ := findCycles(s, s)
		if len(deadlocks) > 0 != (len(left) > 0) {
			t.Fatalf("got %d deadlocks, and in the model %v never finish", len(deadlocks), left)
		}
		for _, cycle := range deadlocks {
			for i, e := range cycle {
				if !blocks(e.to.of.Task, e.from.of.Task) || e.to != cycle[(i+1)%len(cycle)].from {
					t.Fatalf("not a cycle: %s", s.report(deadlocks, nil).Text())
				}
			}
		}
	})
}

func TestANameCannotMakeALine(t *testing.T) {
	l := testLock("a\ndeadlock: \xff", true)
	got := string(snapshotOf(testTask{wants: l}, testTask{holds: l}).report(nil, nil).Text())
	want := `task 0 on n0 pid 7: lock a\ndeadlock: \xff (exclusive) held by task 1 on n1 pid 7` +
		"\ntask 1 on n1 pid 7: running\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestManyHoldersAreCounted(t *testing.T) {
	tasks := slices.Repeat([]testTask{{holds: testLock("a", false)}}, MaxListed+3)
	got := string(snapshotOf(append(tasks, testTask{wants: testLock("a", true)})...).report(nil, nil).Text())
	if !strings.HasSuffix(got, " and 3 more\n") {
		t.Errorf("got %s", got)
	}
}

// A worker can send any reply.
func FuzzReply(f *testing.F) {
	l := testLock("a", true)
	l.Owner = 0
	socket := &waitspb.Socket{Idle: true}
	seed, _ := proto.Marshal(&waitspb.SampleReply{
		Processes: []*waitspb.Process{{Pid: 1, InJob: true, Threads: []*waitspb.Thread{
			{Id: 1, Lock: l}, {Id: 2, Sockets: []*waitspb.Socket{socket}}, {Id: 3, Wakers: []uint32{1}},
		}}},
		Holds:     []*waitspb.Hold{{Lock: l, Releasers: []uint32{1}}},
		Endpoints: []*waitspb.Endpoint{{Socket: socket, Pids: []uint32{1}}},
	})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, wire []byte) {
		reply, s := &waitspb.SampleReply{}, newSnapshot(nil)
		if proto.Unmarshal(wire, reply) != nil {
			return
		}
		s.add("n1", reply)
		r := s.report(findCycles(s, s))
		got, want := strings.Count(string(r.Text()), "\n"), len(r.Deadlocks)+len(r.Suspects)+len(r.Waits)
		if got != want {
			t.Errorf("got %d lines, want %d", got, want)
		}
	})
}
