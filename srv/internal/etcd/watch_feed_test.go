package etcd

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func feedWithOneWatch() (*feed, *watch) {
	f := &feed{through: 10, index: newWatchIndex()}
	w := &watch{key: []byte("k"), next: 11, mailbox: &mailbox{woken: make(chan struct{}, 1)}}
	f.join([]*watch{w})
	return f, w
}

func TestAFullMailboxLeavesItsWatchBehindAtTheFirstMissedRevision(t *testing.T) {
	f, w := feedWithOneWatch()
	value := make([]byte, dc.MaxEtcdWatchQueueBytes/2)
	for revision := int64(11); revision <= 100; revision++ {
		event := &command.KeyEvent{Kv: &command.KeyValue{Key: w.key, Value: value, ModRevision: revision}}
		f.deliver(&dcpb.LockKeyEventsReply{Events: []*command.KeyEvent{event}, Through: revision})
	}
	deliveries, behind, _ := f.collect(w.mailbox)
	if missing, through := f.join(behind); len(deliveries) != 2 || missing[w] != 13 || through != 100 {
		t.Errorf("got %d deliveries, and the revisions %d to %d are missing", len(deliveries), missing[w], through)
	}
}

func TestAGapInTheFeedLeavesItsWatchesBehindAtTheGap(t *testing.T) {
	f, w := feedWithOneWatch()
	f.deliver(&dcpb.LockKeyEventsReply{Through: 50})
	f.deliver(&dcpb.LockKeyEventsReply{Oldest: 80, Through: 100})
	_, behind, _ := f.collect(w.mailbox)
	if missing, through := f.join(behind); missing[w] != 51 || through != 100 {
		t.Errorf("the revisions %d to %d are missing", missing[w], through)
	}
}
