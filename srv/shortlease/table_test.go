package shortlease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
)

var (
	holder = &dcpb.ShortLeaseRequest{Client: 1, Seq: 10}
	other  = dc.RequestID{Client: 2, Seq: 10}
	row    = Key{Table: 7, Name: "dir/row"}
)

func TestWhichChangesWait(t *testing.T) {
	for name, c := range map[string]struct {
		by    dc.RequestID
		key   Key
		waits bool
	}{
		"the row":               {other, row, true},
		"its directory":         {other, Key{Table: 7, Name: "dir"}, true},
		"its table":             {other, Key{Table: 7}, true},
		"the group":             {other, Key{}, true},
		"the holder's, delayed": {dc.RequestID{Client: 1, Seq: 9}, row, true},
		"the holder's next":     {dc.RequestID{Client: 1, Seq: 10}, row, false},
		"a prefix of its name":  {other, Key{Table: 7, Name: "dir/r"}, false},
		"another table":         {other, Key{Table: 8, Name: "dir/row"}, false},
		"the rows that expire":  {other, Key{Expires: true}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var table Table
			start := time.Now()
			table.Grant(1, holder, row, start)
			table.Change(1, c.by, []Key{c.key})(nil)
			if waited := time.Since(start); (waited == dc.ShortLease) != c.waits {
				t.Errorf("%s: waited %s", name, waited)
			}
		})
	}
}

func TestWhenNothingIsGranted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		tick := func() time.Time {
			time.Sleep(time.Microsecond)
			return time.Now()
		}
		expect := func(when string, asked time.Time, want bool) {
			t.Helper()
			if got := table.Grant(1, holder, row, asked); got != want {
				t.Errorf("%s: granted is %t", when, got)
			}
		}
		done := table.Change(1, other, []Key{row})
		time.Sleep(time.Second)
		during := tick()
		expect("during a change", during, false)
		done(nil)
		expect("to a read that overlaps one", during, false)
		time.Sleep(time.Second)
		expect("to that read much later", during, false)

		earlier := table.Change(1, other, nil)
		table.Change(1, other, []Key{row})(dc.Unavailable)
		earlier(nil)
		table.Await(1, other, row)
		time.Sleep(time.Second)
		during = tick()
		expect("while an outcome is unknown", during, false)
		table.Change(1, other, nil)(nil)
		expect("to a read that began then", during, false)
		expect("once it is settled", tick(), true)

		table.Await(1, other, row)
		expect("after a writer has waited", tick(), false)
		time.Sleep(backoff * dc.ShortLease)
		expect("after the backoff", tick(), true)
	})
}

func TestLongLeasesStopWhereWritersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		expect := func(when string, age, want time.Duration) {
			t.Helper()
			greedy := &dcpb.ShortLeaseRequest{Client: holder.Client, Seq: holder.Seq, LengthNs: int64(time.Hour)}
			if got := table.GrantLong(1, greedy, row, time.Now().Add(-age)); got != want {
				t.Errorf("%s: granted %s, want %s", when, got, want)
			}
		}
		expect("at first", 0, dc.LongestShortLease)
		began := time.Now()
		table.Change(1, other, []Key{row})(nil)
		if waited := time.Since(began); waited != dc.LongestShortLease {
			t.Errorf("the writer waited %s", waited)
		}
		time.Sleep(backoff * dc.ShortLease)
		expect("after the backoff", 0, dc.ShortLease)
		time.Sleep(calmFor)
		expect("once it is calm", 0, dc.LongestShortLease)

		table.Change(1, dc.RequestID{Client: holder.Client, Seq: holder.Seq}, []Key{row})(nil)
		const later = dc.LongestShortLease * 3 / 4
		time.Sleep(later)
		expect("to a slow read that overlaps a change", later+1, 0)
		expect("to one that began after it", later-1, dc.LongestShortLease)
	})
}

func TestASuccessorOutlastsTheLastLongLease(t *testing.T) {
	if last := confirmedFor + dc.LongestShortLease; leaseclock.Usable(LeadAfterLong) < last {
		t.Errorf("a successor waits %s, and a lease can end after %s", LeadAfterLong, last)
	}
}

// A slowLeader takes a millisecond to hear from a majority, or that it has none.
type slowLeader struct {
	replica.Replica
	cutOff bool
}

func (*slowLeader) Group() dc.GroupID                         { return 1 }
func (*slowLeader) Local(fn func(storage.Reader) error) error { return fn(nil) }

func (l *slowLeader) View(_ context.Context, fn func(storage.Reader) error) error {
	if time.Sleep(time.Millisecond); l.cutOff {
		return dc.Unavailable
	}
	return fn(nil)
}

func TestWhenALeaderThatIsCutOffStillAnswers(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Table)
		answers   bool
	}{
		"after a change":           {func(t *Table) { t.Change(1, other, nil)(nil) }, true},
		"during a change":          {func(t *Table) { t.Change(1, other, nil) }, false},
		"after an unknown outcome": {func(t *Table) { t.Change(1, other, nil)(dc.Unavailable) }, false},
		"at the last moment":       {func(*Table) { time.Sleep(confirmedFor - time.Millisecond - 1) }, true},
		"too long after it asked":  {func(*Table) { time.Sleep(confirmedFor - time.Millisecond) }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			table, leader, read := &Table{}, &slowLeader{}, func(storage.Reader) error { return nil }
			if err := table.View(t.Context(), leader, read); err != nil {
				t.Fatal(err)
			}
			leader.cutOff = true
			c.meanwhile(table)
			for range 2 { // a failure confirms nothing
				if err := table.View(t.Context(), leader, read); (err == nil) != c.answers {
					t.Errorf("%s: %v", name, err)
				}
			}
		})
	}
}

func TestAViewOfOneKeyDisregardsOtherChanges(t *testing.T) {
	for _, c := range []struct {
		changed []Key
		answers bool
	}{
		{[]Key{{Table: 1, Name: "a/bc"}, {Table: 1, Name: "b"}, {Table: 2}}, true},
		{[]Key{{Table: 1, Name: "b"}, {Table: 1, Name: "a/b"}}, false},
		{[]Key{{Table: 1, Name: "a"}}, false},
		{[]Key{{Table: 1, Name: "a/b/c"}}, false},
		{[]Key{{Table: 1}}, false},
		{[]Key{{Expires: true}}, false},
		{nil, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			table, leader, read := &Table{}, &slowLeader{}, func(storage.Reader) error { return nil }
			if err := table.View(t.Context(), leader, read); err != nil {
				t.Fatal(err)
			}
			leader.cutOff = true
			table.Change(1, other, c.changed)
			if err := table.ViewOf(t.Context(), leader, Key{Table: 1, Name: "a/b"}, read); (err == nil) != c.answers {
				t.Errorf("during a change of %v: %v", c.changed, err)
			}
			if table.View(t.Context(), leader, read) == nil {
				t.Errorf("a view of the group was answered during a change of %v", c.changed)
			}
		})
	}
}
