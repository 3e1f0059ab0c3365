package edit_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/job"
	"missingos/storage/machine/lock"
)

const (
	testClockMs = 1_800_000_000_000
	testFloor   = 1 << 50
)

// A state is a shard to which a test applies commands as a group would.
type state struct {
	*edit.Editor
	t       *testing.T
	machine storage.Machine
}

func newState(t *testing.T, m storage.Machine) state {
	e, err := edit.Open(filepath.Join(t.TempDir(), "shard"), testClockMs)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
	return state{e, t, m}
}

func (s state) apply(c proto.Message) {
	s.t.Helper()
	body, err := proto.Marshal(c)
	s.Fail(err)
	s.Do(func(tx storage.Tx) {
		_, err := s.machine.Apply(tx, body)
		s.Fail(err)
	})
	if s.Err() != nil {
		s.t.Fatalf("%v: %v", c, s.Err())
	}
}

func TestLocksAreFreeAndOnlyFilesRemain(t *testing.T) {
	s := newState(t, lock.New())
	for session := uint64(1); session <= 3; session++ {
		s.apply(lock.Command(&command.LockOpenSession{Node: session, Generation: 1, TtlMs: 1000}))
		for i := range 70 { // more than one command releases
			s.apply(lock.Command(&command.LockAcquire{
				Path: fmt.Sprint(i), Session: session, Exclusive: true,
				Wait: true,
			}))
		}
	}
	batch := &command.LockBatch{} // its history goes into a segment
	for i := range 20 {
		batch.Changes = append(batch.Changes, &command.LockChange{
			Put: &command.LockPut{Path: "file", Value: fmt.Appendf(nil, "%0500d", i)},
		})
	}
	s.apply(lock.Command(batch))
	s.apply(lock.Command(&command.LockEndSession{Session: 1, Lost: true})) // half released, with lock-delays

	lock.Restore(s.Editor, testFloor)
	s.View(func(r storage.Reader) {
		var kinds []byte
		for key := range r.Scan(storage.Span{}) {
			kinds = append(kinds, key[0])
		}
		if got, want := string(slices.Compact(kinds)), "cfr"; got != want {
			t.Errorf("there are rows of the kinds %q, want only values, files and the totals (%q)", got, want)
		}
		st := lock.Totals(r)
		if st.Revision != testFloor || st.Compacted != testFloor || st.HistoryBytes != 0 || st.Segment != 0 {
			t.Errorf("the totals are %v, want revision %d and no history", st, testFloor)
		}
	})
	s.apply(lock.Command(&command.LockOpenSession{Node: 4, Generation: 1, TtlMs: 1000}))
	s.apply(lock.Command(&command.LockAcquire{Path: "0", Session: 4, Exclusive: true}))
	s.View(func(r storage.Reader) {
		if got := lock.Holder(r, "0", 4, 0).GetFence(); got != testFloor+1 {
			t.Errorf("the first fencing token is %d, want %d", got, testFloor+1)
		}
	})
}

func TestAStoppedJobExpiresOnlyAfterItWasStarted(t *testing.T) {
	s := newState(t, job.New())
	do := func(c *command.JobsCommand) { c.Version = job.Version; s.apply(c) }
	submit := func(name string, after ...*work.Dependency) {
		do(&command.JobsCommand{Op: &command.JobsCommand_Submit{Submit: &command.JobsSubmit{
			Name: name, Owner: &work.Owner{}, Version: &work.Version{}, Shape: &work.Shape{Count: 1, After: after},
		}}})
	}
	expired := func() (ids []uint64) {
		s.View(func(r storage.Reader) { ids = job.Expired(r, testClockMs+2*dc.JobAge.Milliseconds(), 10) })
		return ids
	}
	submit("first")
	submit("second", &work.Dependency{Name: "first"})
	if got, want := job.Restore(s.Editor, testFloor), []string{"first", "second"}; !slices.Equal(got, want) {
		t.Errorf("stopped %v, want %v", got, want)
	}
	if got := expired(); len(got) != 0 {
		t.Errorf("jobs %v expire although nobody has started them", got)
	}
	do(&command.JobsCommand{Op: &command.JobsCommand_Control{Control: &work.Control{Job: 2, Verb: work.Control_START}}})
	if got, want := expired(), []uint64{2}; !slices.Equal(got, want) {
		t.Errorf("jobs %v expire, want %v", got, want)
	}
}
