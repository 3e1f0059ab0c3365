package topic

import (
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func TestAnEmptyGroupResumesItsExchangeWithTheOthers(t *testing.T) {
	const lost, home, topic = 8, 6, 3
	safe, empty := storagetest.New(New()), storagetest.New(New())
	safe.Edit(func(tx storage.Tx) {
		s, st := &step{Tx: tx, group: home, topic: topic}, &command.TopicState{}
		st.Settings = &command.TopicSettings{Version: 4, Groups: []uint64{home, lost}}
		if err := s.putGroup(st, &command.TopicPutGroup{Name: "workers", Create: true}); err != nil {
			t.Fatal(err)
		}
		s.storeTopic(topic, st)
		(&outbox{first: 7, next: 7}).fields().store(tx, key(rowOutbox, lost))
		fields{new(uint64(9))}.store(tx, key(rowInbox, lost))
	})
	all := []storage.GroupState{{Reader: safe.Copy(), Group: home}, {Reader: empty.Copy(), Group: lost, Forced: true}}
	empty.Edit(func(tx storage.Tx) { Recover(tx, dc.GroupID(lost), all, 1000) })
	after := empty.Copy()
	if in, out := inbox(after, home), loadOutbox(after, home); in != 7 || out.first != 9 || out.next != 9 {
		t.Errorf("it expects number %d and has the outbox %+v, want 7, and 9 as the next to send", in, out)
	}
	if _, err := StateAt(after, topic, 4); err != nil {
		t.Error(err)
	}
	if g, err := Group(after, topic, "workers"); err != nil || g.Progress.LastLease < 1000 {
		t.Errorf("the consumer group is %v, %v, want it with leases above the floor", g, err)
	}
}
