package kafka

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func withCoordinator(t *testing.T, test func(p *partitioned)) {
	withPartitions(t, func(p *partitioned) {
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(p.t.Context())
		defer cancel()
		p.nc, _ = net.Pipe()
		p.release, p.coordinators = func() {}, newCoordinators(ctx.Done(), &running)
		running.Go(func() { p.expireGroups(ctx, p.coordinators) })
		test(p)
	})
}

func (p *partitioned) elect() {
	p.world.Elect()
	time.Sleep(time.Second)
	synctest.Wait()
}

// A loner is the only member of its group. Without an id it is no member.
type loner struct {
	p          *partitioned
	group, id  string
	generation int32
}

func (p *partitioned) enter(group string) loner {
	p.t.Helper()
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{"t"}}
	joined, err := p.join(p.t.Context(), &kmsg.JoinGroupRequest{
		Group: group, SessionTimeoutMillis: 1_800_000, ProtocolType: consumerProtocol,
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}},
	})
	p.is(err, nil)
	_, err = p.sync(p.t.Context(),
		&kmsg.SyncGroupRequest{Group: group, MemberID: joined.Member, Generation: joined.Generation})
	p.is(err, nil)
	return loner{p, group, joined.Member, joined.Generation}
}

func (m loner) heartbeat() error {
	r := &kmsg.HeartbeatRequest{Group: m.group, MemberID: m.id, Generation: m.generation}
	return kerr.ErrorForCode(m.p.heartbeat(m.p.t.Context(), r).(*kmsg.HeartbeatResponse).ErrorCode)
}

func (m loner) leave() {
	m.p.leaveGroup(m.p.t.Context(), &kmsg.LeaveGroupRequest{Group: m.group, MemberID: m.id})
}

// commit is for partition 1, which is not in the topic's home.
func (m loner) commit() loner {
	m.p.t.Helper()
	r := &kmsg.OffsetCommitRequest{Group: m.group, MemberID: m.id, Generation: m.generation}
	r.Topics = []kmsg.OffsetCommitRequestTopic{
		{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: 1, Offset: 5}}},
	}
	response := m.p.offsetCommit(m.p.t.Context(), r).(*kmsg.OffsetCommitResponse)
	m.p.is(kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode), nil)
	return m
}

// offsets returns those of the first three partitions.
func (m loner) offsets() string {
	r := &kmsg.OffsetFetchRequest{Group: m.group}
	r.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0, 1, 2}}}
	a := m.p.offsetFetch(m.p.t.Context(), r).(*kmsg.OffsetFetchResponse).Topics[0].Partitions
	m.p.is(kerr.ErrorForCode(a[0].ErrorCode), nil)
	return fmt.Sprint(a[0].Offset, a[1].Offset, a[2].Offset)
}

func TestTheNextCoordinatorKnowsTheMembersAndTheirStarts(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		p.send(0, batchOf(nil, "old"))
		m, gone := p.enter("g"), p.enter("gone")
		gone.leave()
		p.send(2, batchOf(nil, "new"))
		p.want(m.offsets(), "-1 -1 -1")
		p.elect()
		p.is(m.heartbeat(), nil)
		p.is(gone.heartbeat(), kerr.UnknownMemberID)
		p.want(m.commit().offsets(), "-1 5 0")
		p.want(gone.offsets(), "-1 -1 -1")
		p.want(p.enter("gone").offsets(), "-1 -1 -1")

		p.elect()
		time.Sleep(time.Hour)
		left, err := p.cfg.Topics.SavedMembers(p.t.Context())
		p.want(fmt.Sprint(left, err), "[] <nil>")
	})
}

func TestMembersAreSavedOnceTheUpgradeIsFinalized(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		p.world.Release013.Store(true)
		m := p.enter("g").commit()
		p.elect()
		p.is(m.heartbeat(), kerr.UnknownMemberID)
		m = p.enter("g")
		p.world.Release013.Store(false)
		time.Sleep(2 * saveRetry)
		p.elect()
		p.is(m.heartbeat(), nil)
		time.Sleep(2 * dc.KafkaGroupRetention)
		p.want(m.offsets(), "-1 5 -1")
	})
}

func TestOnlyUnusedGroupsExpire(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		ctx, topics := p.t.Context(), p.cfg.Topics
		p.is(topics.CreateGroup(ctx, p.d, "mkdir"), nil)
		for _, name := range []string{"chmod", "daily", "mkdir", "unused"} {
			p.enter(name).commit().leave()
		}
		p.is(topics.SetGroup(ctx, p.d, "chmod", client.GroupSettings{Mode: new(uint32(0o777))}), nil)
		p.enter("random").leave()
		quiet := p.enter("quiet").commit()
		after := func(days int) string {
			for range days {
				loner{p: p, group: "manual", generation: -1}.commit()
				p.enter("daily").leave()
				for range 72 {
					_ = quiet.heartbeat() // it leaves later
					time.Sleep(20 * time.Minute)
				}
				p.elect()
			}
			names, err := topics.Groups(ctx, p.d, "", 100)
			p.is(err, nil)
			return strings.Join(names, " ")
		}
		p.want(after(7), "chmod daily manual mkdir quiet unused")
		p.want(after(2), "chmod daily manual mkdir quiet")
		quiet.leave()
		p.want(after(6), "chmod daily manual mkdir quiet")
		p.want(quiet.offsets()+" "+p.enter("unused").offsets(), "-1 5 -1 -1 -1 -1")
		p.is(topics.ExpireGroup(ctx, p.d, "manual"), dc.Busy)
		p.want(after(3), "chmod daily manual mkdir")
		p.want(p.enter("daily").offsets(), "-1 5 -1")
	})
}

func TestGroupsWithoutOffsetsMakeRoomForNewOnes(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		first := p.enter("first").commit()
		first.leave()
		for i := range dc.MaxTopicGroups + 100 {
			p.enter(fmt.Sprint(i)).leave()
		}
		p.want(first.offsets(), "-1 5 -1")
	})
}

func TestOffsetsAreDeletedUnlessAMemberReadsTheTopic(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		remove := func(partition int32) error {
			r := &kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{
				{Topic: "t", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: partition}}},
			}}
			response := p.offsetDelete(p.t.Context(), r).(*kmsg.OffsetDeleteResponse)
			if response.ErrorCode != 0 {
				return kerr.ErrorForCode(response.ErrorCode)
			}
			return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
		}
		p.is(remove(1), kerr.GroupIDNotFound)
		m := p.enter("g").commit()
		p.is(remove(1), kerr.GroupSubscribedToTopic)
		m.leave()
		p.is(remove(16), kerr.UnknownTopicOrPartition)
		p.want(m.offsets(), "-1 5 -1")
		p.is(remove(1), nil)
		p.want(m.offsets(), "-1 -1 -1")
	})
}
