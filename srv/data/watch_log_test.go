package data

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/machine/data"
)

func TestWatchLogIsBoundedAndEndsWhenUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newChangeLog()
		l.start()
		w := &watcher{out: &dcpb.DataChangesReply{Log: l.id}}
		large := data.Changes{{At: data.ChangePath{Name: strings.Repeat("x", file.ChangeLogBytes/100)}}}
		l.record(large)
		page, at := l.unready()
		for range 200 {
			l.record(large)
		}
		if l.publish(at, page); len(l.changes) != 99 || l.ready != l.first {
			t.Errorf("the log has %d changes from %d on, and is ready up to %d", len(l.changes), l.first, l.ready)
		}
		err := w.await(t.Context(), &term{changes: l}, true)
		if got := w.out.Changes; err != nil || len(got) != 1 || got[0].Op != "dropped" || w.out.Next != 201 {
			t.Errorf("a slow reader gets %v, %v", w.out, err)
		}
		time.Sleep(changeLogIdle)
		stopped := l.stopIfUnused()
		if l.record(large); !stopped || len(l.changes) > 0 {
			t.Errorf("without watchers it has %d changes", len(l.changes))
		}
	})
}
