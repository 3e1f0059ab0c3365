package topic

import (
	"slices"
	"testing"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func TestOnlyWhatAGroupHasNotReceivedIsTakenFromAnOutbox(t *testing.T) {
	const from, to, topic = 6, 8, 3
	sender, receiver := storagetest.New(New()), storagetest.New(New())
	sender.Edit(func(tx storage.Tx) {
		s := &step{Tx: tx, group: from}
		for n := range uint32(3) {
			parts := []*command.TopicPart{{Topic: topic, Partition: n}, {Topic: topic + 1, Partition: 9}}
			op := &command.TopicCommand_Publish{Publish: &command.TopicPublish{Parts: parts}}
			s.post(to, &command.TopicCommand{Op: op})
		}
	})
	receiver.Edit(func(tx storage.Tx) { fields{new(uint64(1))}.store(tx, key(rowInbox, from)) })
	all := []storage.GroupState{{Reader: sender.Copy(), Group: from}, {Reader: receiver.Copy(), Group: to}}
	var got []uint32
	for part := range Unlogged(all[0], topic, all) {
		got = append(got, part.Partition)
	}
	if want := []uint32{1, 2}; !slices.Equal(got, want) {
		t.Errorf("got the parts %v, want %v", got, want)
	}
}
