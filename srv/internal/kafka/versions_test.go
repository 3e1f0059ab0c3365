package kafka

import (
	"context"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// exchange sends a request as bytes, in a version.
func exchange[R kmsg.Response](p *partitioned, r kmsg.Request, version int16) R {
	p.t.Helper()
	p.caller = func(context.Context) (dc.Principal, error) { return dc.System(1), nil }
	data, err := p.answer(p.t.Context(), framed(r, version)[4:])
	if err != nil {
		p.t.Fatal(err)
	}
	response := r.ResponseKind()
	if data = data[8:]; response.IsFlexible() && r.Key() != kmsg.ApiVersions.Int16() {
		data = data[1:]
	}
	p.is(response.ReadFrom(data), nil)
	return response.(R)
}

func TestOneRequestMayNameSeveralGroups(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		p.cfg.Brokers = func(context.Context) ([]Broker, error) { return []Broker{{1, "host", 9}}, nil }
		found := exchange[*kmsg.FindCoordinatorResponse](p,
			&kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g", "h"}}, 4).Coordinators
		p.want(fmt.Sprint(len(found), found[1].Key, found[1].NodeID, found[1].Host, found[1].Port), "2h1host9")

		p.enter("g").commit()
		topics := []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: []int32{1}}}
		groups := exchange[*kmsg.OffsetFetchResponse](p, &kmsg.OffsetFetchRequest{
			Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g"}, {Group: "h", Topics: topics}, {Group: "a/b"}},
		}, 8).Groups
		p.want(fmt.Sprint(groups[0].Topics[0].Partitions[0].Offset, groups[1].Topics[0].Partitions[0].Offset), "5 -1")
		p.is(kerr.ErrorForCode(groups[2].ErrorCode), kerr.InvalidGroupID)
	})
}

func TestAnIDNamesOneTopic(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		p.cfg.Describe = func(context.Context, string, uint64) (string, dc.Perm, dc.GroupID, error) {
			return "new", dc.Perm{}, 0, nil // as if the answer were old
		}
		create := func() [16]byte {
			return exchange[*kmsg.CreateTopicsResponse](p, &kmsg.CreateTopicsRequest{
				Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "new", NumPartitions: -1, ReplicationFactor: -1}},
			}, 7).Topics[0].TopicID
		}
		fetch := func(id [16]byte) error {
			answer := exchange[*kmsg.FetchResponse](p, &kmsg.FetchRequest{
				Topics: []kmsg.FetchRequestTopic{{TopicID: id, Partitions: make([]kmsg.FetchRequestTopicPartition, 1)}},
			}, 13).Topics[0]
			p.want(fmt.Sprint(answer.TopicID), fmt.Sprint(id))
			return kerr.ErrorForCode(answer.Partitions[0].ErrorCode)
		}
		remove := func(topic kmsg.DeleteTopicsRequestTopic) error {
			return kerr.ErrorForCode(exchange[*kmsg.DeleteTopicsResponse](p,
				&kmsg.DeleteTopicsRequest{Topics: []kmsg.DeleteTopicsRequestTopic{topic}}, 6).Topics[0].ErrorCode)
		}
		first := create()
		p.is(fetch(first), nil)
		p.is(remove(kmsg.DeleteTopicsRequestTopic{Topic: new("new")}), nil)
		second := create()
		p.is(fetch(first), kerr.UnknownTopicID)
		p.is(fetch([16]byte{}), kerr.UnknownTopicID)
		p.is(remove(kmsg.DeleteTopicsRequestTopic{TopicID: first}), kerr.UnknownTopicID)
		p.is(remove(kmsg.DeleteTopicsRequestTopic{TopicID: second}), nil)
	})
}

func TestABrokerTellsTheDefaultsOfNewTopics(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		got := ""
		for _, c := range exchange[*kmsg.DescribeConfigsResponse](p, &kmsg.DescribeConfigsRequest{
			Resources: []kmsg.DescribeConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1",
				ConfigNames: []string{"num.partitions", "default.replication.factor", "log.retention.ms"},
			}},
		}, 2).Resources[0].Configs {
			got += c.Name + "=" + *c.Value + " "
		}
		p.want(got, "default.replication.factor=3 log.retention.ms=-1 num.partitions=1 ")
	})
}

// The codes are those after which Java's client asks again.
func TestAnOutageGivesErrorsThatClientsRetry(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		m := p.enter("g").commit()
		p.world.LoseAnswer.Store(new(func(string) bool { return true }))
		defer p.world.LoseAnswer.Store(nil)
		want := func(code int16, err error) { p.t.Helper(); p.is(kerr.ErrorForCode(code), err) }
		offsets := &kmsg.OffsetFetchRequest{
			Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{1}}},
			Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g"}},
		}
		want(exchange[*kmsg.OffsetFetchResponse](p, offsets, 1).Topics[0].Partitions[0].ErrorCode, kerr.NotCoordinator)
		want(exchange[*kmsg.OffsetFetchResponse](p, offsets, 7).ErrorCode, kerr.NotCoordinator)
		want(exchange[*kmsg.OffsetFetchResponse](p, offsets, 8).Groups[0].ErrorCode, kerr.NotCoordinator)
		sync := &kmsg.SyncGroupRequest{Group: "g", MemberID: m.id, Generation: m.generation}
		want(exchange[*kmsg.SyncGroupResponse](p, sync, 4).ErrorCode, kerr.CoordinatorNotAvailable)
		find := &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}}
		want(exchange[*kmsg.FindCoordinatorResponse](p, find, 4).Coordinators[0].ErrorCode,
			kerr.CoordinatorNotAvailable)
		want(exchange[*kmsg.ListGroupsResponse](p, &kmsg.ListGroupsRequest{}, 4).ErrorCode,
			kerr.CoordinatorNotAvailable)
		p.want(p.send(0, batchOf(nil, "x")), "REQUEST_TIMED_OUT")
		p.want(p.get(ample, dc.MiB, 0), kerr.NotLeaderForPartition.Message)
	})
}

func TestNewVersionsAreAdvertisedOnceTheUpgradeIsFinalized(t *testing.T) {
	for gate, want := range map[error]string{nil: "[13 8 4 7 6]", dc.Unsupported: "[11 7 3 5 4]"} {
		c := &conn{Server: New(Config{Formats: dc.Formats{}.With(dc.Format015, func() error { return gate })})}
		var got []int16
		for _, a := range c.supported().ApiKeys {
			if _, raised := newestIn014[kmsg.Key(a.ApiKey)]; raised {
				got = append(got, a.MaxVersion)
			}
		}
		if fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}
