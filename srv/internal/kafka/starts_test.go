package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// another returns a further connection with the same user and client id.
func (p *partitioned) another(s *Server) *partitioned {
	other := *p
	other.conn = &conn{
		Server: s, nc: p.nc, release: p.release, coordinators: p.coordinators, fetchMemory: s.fetchPool.ShareOf(0),
	}
	return &other
}

// askForEnd is about partition 0.
func (p *partitioned) askForEnd() error {
	r := &kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{
		{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: latestOffset}}},
	}}
	response := p.listOffsets(p.t.Context(), r).(*kmsg.ListOffsetsResponse)
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

func TestAMemberThatHasBegunAtTheEndGoesOnThere(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		p.send(0, batchOf(nil, "old", "old"))
		begin := func(group string, offsets ...int64) loner {
			m := p.another(p.Server).enter(group)
			p.want(m.offsets(), "-1 -1 -1")
			p.is(m.p.askForEnd(), nil)
			for _, offset := range offsets {
				m.p.get(ample, dc.MiB, offset)
			}
			m.p.releaseFetched()
			return m
		}
		undecided, newest := begin("undecided"), begin("newest", 2)
		oldest, back := begin("oldest", 0, 2), begin("back", 2, 1)
		p.send(0, batchOf(nil, "new"))
		p.elect()
		p.want(newest.offsets(), "2 0 0")
		p.want(oldest.offsets(), "-1 0 0")
		p.want(undecided.offsets(), "-1 0 0")
		p.want(back.offsets(), "1 0 0")
		newest.leave()
		p.want(p.enter("newest").offsets(), "-1 -1 -1")
	})
}

func TestOtherBrokersSendAStartingMemberToItsCoordinator(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		cfg := p.cfg
		cfg.Node = 2
		cfg.Brokers = func(context.Context) ([]Broker, error) { return []Broker{{Node: 1}, {Node: 2}}, nil }
		same, stranger, java := p.another(New(cfg)), p.another(New(cfg)), p.another(p.Server)
		stranger.clientID = "stranger"
		exchange[*kmsg.ApiVersionsResponse](java, &kmsg.ApiVersionsRequest{ClientSoftwareName: "apache-kafka-java"}, 3)
		java.enter("java").offsets()
		p.is(same.askForEnd(), nil)
		p.enter("g").offsets()
		p.is(same.askForEnd(), kerr.NotLeaderForPartition)
		p.is(stranger.askForEnd(), nil)
		time.Sleep(3 * time.Minute)
		p.is(same.askForEnd(), nil)
	})
}
