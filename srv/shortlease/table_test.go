package shortlease

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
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
