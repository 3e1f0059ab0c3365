package cluster

import (
	"errors"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/storage/batch"
	"missingos/storage/command"
)

func init() {
	rows := map[string]workerAccess{
		dcpb.Topics_Deliver_FullMethodName: closed, dcpb.Topics_Changes_FullMethodName: closed,
		dcpb.Topics_Starting_FullMethodName: closed,
	}
	everyMethod(rows, asUser, "dc.v1.Topics", "Change", "Receipt", "Stat", "Fetch", "Follow", "Groups", "GroupSettings",
		"GroupStat", "Offsets", "Take", "Settle", "Wait")
	workerSuites["topics"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		f := newWorkerTopics(t, w)
		f.reads(t)
		f.publishes(t)
		f.settings(t)
		f.policy(t)
	}}
}

// workerTopics has Bob's topics with the modes 1777, 0755, 0733 and 0700. Each has the consumer groups "all", which is
// for everybody, and "bobs".
type workerTopics struct {
	*workerWorld
	shared, readable, writable, private client.Descriptor
}

func newWorkerTopics(t *testing.T, w *workerWorld) *workerTopics {
	topics, bob := client.NewTopics(w.c.Client(1), client.NewMeta(w.c.Client(1))), w.on(t, w.bob)
	create := func(name string, mode uint32) client.Descriptor {
		d := made(topics.Create(bob, name, mode))(t)
		err := errors.Join(
			topics.CreateOwnedGroup(bob, d, "all", w.bob.UID, w.bob.GID, 0o777),
			topics.CreateOwnedGroup(bob, d, "bobs", w.bob.UID, w.bob.GID, 0o700),
			topics.Publish(bob, d, []client.Outgoing{{Message: message.Message{Value: []byte("bob")}}}),
		)
		return made(d, err)(t)
	}
	return &workerTopics{
		w, create("topics-shared", 0o1777), create("topics-readable", 0o755), create("topics-writable", 0o733),
		create("topics-private", 0o700),
	}
}

func topicRef(d client.Descriptor) *dcpb.TopicRef { return &dcpb.TopicRef{Id: d.ID} }

func topicFetch(d client.Descriptor) *dcpb.TopicFetchRequest {
	return &dcpb.TopicFetchRequest{Topic: topicRef(d), AboutBytes: 100}
}

func topicGroup(d client.Descriptor, group string) *dcpb.TopicGroupRequest {
	return &dcpb.TopicGroupRequest{Topic: topicRef(d), Group: group}
}

func topicTake(d client.Descriptor, group string) *dcpb.TopicTakeRequest {
	return &dcpb.TopicTakeRequest{Topic: topicRef(d), Group: group, Count: 1}
}

func topicChange(d client.Descriptor, c *command.TopicCommand) *dcpb.TopicChangeRequest {
	c.Topic = d.ID
	return &dcpb.TopicChangeRequest{Command: c}
}

// topicPublish is a command of the topic d with a message for the topic to.
func topicPublish(d, to client.Descriptor) *dcpb.TopicChangeRequest {
	var b batch.Builder
	b.Add(&message.Message{Value: []byte("alice")})
	parts := []*command.TopicPart{{Topic: to.ID, Group: uint64(to.Group), Batch: b.Finish(false)}}
	return topicChange(d,
		&command.TopicCommand{Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{Parts: parts}}})
}

func putGroup(d client.Descriptor, name string, create bool, s *command.TopicGroupSettings) *dcpb.TopicChangeRequest {
	put := &command.TopicPutGroup{Name: name, Create: create, Settings: s}
	return topicChange(d, &command.TopicCommand{Op: &command.TopicCommand_PutGroup{PutGroup: put}})
}

func deadLettersTo(d client.Descriptor) *command.TopicGroupSettings {
	return &command.TopicGroupSettings{
		DeadLetter: &d.Name, DeadLetterTopic: &d.ID,
		DeadLetterGroup: new(uint64(d.Group)),
	}
}

func (f *workerTopics) reads(t *testing.T) {
	const fetch, take = dcpb.Topics_Fetch_FullMethodName, dcpb.Topics_Take_FullMethodName
	const settle = dcpb.Topics_Settle_FullMethodName
	alice, ack := f.alice, dcpb.TopicSettleRequest_OUTCOME_ACK
	f.check(t, f.shared.Group, []rpcCase{
		{"readable", alice, fetch, topicFetch(f.readable), succeeds},
		{"only writable", alice, fetch, topicFetch(f.writable), refused},
		{"any replica", f.job, fetch, &dcpb.TopicFetchRequest{Topic: topicRef(f.private), AnyReplica: true}, refused},
		{"readable", alice, dcpb.Topics_Follow_FullMethodName, topicFetch(f.readable), succeeds},
		{"only writable", alice, dcpb.Topics_Follow_FullMethodName, topicFetch(f.writable), refused},
		{
			"only writable", alice, dcpb.Topics_Stat_FullMethodName, &dcpb.TopicStatRequest{Topic: f.writable.ID},
			succeeds,
		},
		{"private", alice, dcpb.Topics_Stat_FullMethodName, &dcpb.TopicStatRequest{Topic: f.private.ID}, refused},
		{
			"readable", alice, dcpb.Topics_Groups_FullMethodName, &dcpb.TopicGroupsRequest{Topic: f.readable.ID},
			succeeds,
		},
		{"private", alice, dcpb.Topics_Groups_FullMethodName, &dcpb.TopicGroupsRequest{Topic: f.private.ID}, refused},
		{"readable", alice, dcpb.Topics_GroupSettings_FullMethodName, topicGroup(f.readable, "bobs"), succeeds},
		{"private", alice, dcpb.Topics_GroupSettings_FullMethodName, topicGroup(f.private, "all"), refused},
		{"an open group", alice, dcpb.Topics_GroupStat_FullMethodName, topicGroup(f.readable, "all"), succeeds},
		{"a private group", alice, dcpb.Topics_GroupStat_FullMethodName, topicGroup(f.readable, "bobs"), refused},
		{
			"an open group", alice, dcpb.Topics_Offsets_FullMethodName,
			&dcpb.TopicOffsetsRequest{Topic: &dcpb.TopicRef{Id: f.readable.ID}, Group: "all"}, admitted,
		},
		{
			"a private group", alice, dcpb.Topics_Offsets_FullMethodName,
			&dcpb.TopicOffsetsRequest{Topic: &dcpb.TopicRef{Id: f.readable.ID}, Group: "bobs"}, refused,
		},
		{"an open group", alice, take, topicTake(f.readable, "all"), succeeds},
		{"a private group", alice, take, topicTake(f.readable, "bobs"), refused},
		{"an open group of an unreadable topic", alice, take, topicTake(f.writable, "all"), refused},
		{"an open group", alice, dcpb.Topics_Wait_FullMethodName, topicGroup(f.readable, "all"), admitted},
		{"a private group", alice, dcpb.Topics_Wait_FullMethodName, topicGroup(f.readable, "bobs"), refused},
		{
			"an open group", alice, settle, &dcpb.TopicSettleRequest{Topic: f.readable.ID, Group: "all", Outcome: ack},
			admitted,
		},
		{"a private group", alice, settle, &dcpb.TopicSettleRequest{Topic: f.readable.ID, Group: "bobs"}, refused},
	})
	// A cluster of one topic group has relayed no outbox entry, so the call is made where it is answered at once.
	f.check(t, dc.MetaGroup, []rpcCase{{"", alice, dcpb.Topics_Receipt_FullMethodName, nil, admitted}})
}

func (f *workerTopics) publishes(t *testing.T) {
	const change = dcpb.Topics_Change_FullMethodName
	f.check(t, f.shared.Group, []rpcCase{
		{"to a writable topic", f.alice, change, topicPublish(f.writable, f.writable), succeeds},
		{"to two writable topics", f.job, change, topicPublish(f.writable, f.shared), succeeds},
		{"to a readable topic", f.alice, change, topicPublish(f.readable, f.readable), refused},
		{"to it through a writable one", f.alice, change, topicPublish(f.writable, f.readable), refused},
	})
	damaged, astray := topicPublish(f.shared, f.shared), topicPublish(f.shared, f.shared)
	part := damaged.Command.GetPublish().Parts[0]
	part.Batch = part.Batch[:len(part.Batch)-2]
	astray.Command.GetPublish().Parts[0].Group = 9999
	for req, want := range map[*dcpb.TopicChangeRequest]error{damaged: dc.Invalid, astray: dc.Unavailable} {
		if _, err := f.call(t, f.alice, f.shared.Group, change, req); !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %v", req, err, want)
		}
	}
}

func (f *workerTopics) settings(t *testing.T) {
	const change = dcpb.Topics_Change_FullMethodName
	type settings = command.TopicGroupSettings
	dropGroup := func(name string) *dcpb.TopicChangeRequest {
		return topicChange(f.shared, &command.TopicCommand{Op: &command.TopicCommand_DropGroup{DropGroup: name}})
	}
	seek := func(name string) *dcpb.TopicChangeRequest {
		return topicChange(f.shared,
			&command.TopicCommand{Op: &command.TopicCommand_Seek{Seek: &command.TopicSeek{Name: name}}})
	}
	commit := topicChange(f.shared,
		&command.TopicCommand{Op: &command.TopicCommand_Commit{Commit: &command.TopicCommit{Name: "bobs", Claim: true}}})
	set := &command.TopicCommand_Set{Set: &command.TopicSet{Settings: &command.TopicSettings{
		Version:     1,
		RetentionMs: 1,
	}}}
	drop := &command.TopicCommand_Drop{Drop: &command.TopicDrop{}}
	alice, hers := f.alice, &settings{Uid: &f.alice.UID, Gid: &f.alice.GID, Mode: new(uint32(0o700))}
	f.check(t, f.shared.Group, []rpcCase{
		{"another's settings", alice, change, topicChange(f.shared, &command.TopicCommand{Op: set}), refused},
		{"dropping another's topic", alice, change, topicChange(f.shared, &command.TopicCommand{Op: drop}), refused},
		{"a new group", alice, change, putGroup(f.shared, "hers", true, hers), succeeds},
		{"a group in a readable topic", alice, change, putGroup(f.readable, "hers", true, hers), refused},
		{"a group for root", alice, change, putGroup(f.shared, "roots", true, &settings{Uid: new(uint32(0))}), refused},
		{"chown of an open group", alice, change, putGroup(f.shared, "all", false, hers), refused},
		{
			"a private group", alice, change, putGroup(f.shared, "bobs", false, &settings{Prefetch: new(uint32(2))}),
			refused,
		},
		{"dead letters", alice, change, putGroup(f.shared, "hers", false, deadLettersTo(f.writable)), succeeds},
		{"to a readable topic", alice, change, putGroup(f.shared, "hers", false, deadLettersTo(f.readable)), refused},
		{
			"from an unreadable topic", alice, change, putGroup(f.writable, "all", false, deadLettersTo(f.shared)),
			refused,
		},
		{"the same in a new group", alice, change, putGroup(f.writable, "new", true, deadLettersTo(f.shared)), refused},
		{"seeking in an open group", alice, change, seek("all"), succeeds},
		{"seeking in a private group", alice, change, seek("bobs"), refused},
		{"committing in a private group", alice, change, commit, refused},
		{"removing another's group", alice, change, dropGroup("all"), refused},
		{"removing her own", alice, change, dropGroup("hers"), succeeds},
	})
}

func (f *workerTopics) policy(t *testing.T) {
	f.deny(t, "deny user:alice read,write /dc/topics/topics-shared/log")
	f.check(t, f.shared.Group, []rpcCase{
		{"denied", f.alice, dcpb.Topics_Fetch_FullMethodName, topicFetch(f.shared), refused},
		{"denied", f.alice, dcpb.Topics_Take_FullMethodName, topicTake(f.shared, "all"), refused},
		{"denied", f.job, dcpb.Topics_Change_FullMethodName, topicPublish(f.writable, f.shared), refused},
	})
}
