package kafka

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

const (
	// topicsAtOnce bounds the calls that one request about many topics has in progress.
	topicsAtOnce = 16
	// describeTimeout keeps a group without a leader from delaying the answer about other topics for long.
	describeTimeout = 3 * time.Second
	// electionWait is how long a request asks again about such a group. librdkafka forgets a topic that has an
	// error, which can make its consumer group rebalance.
	electionWait = 8 * time.Second
	// settingUp is how long a new topic may take to get its settings.
	settingUp = time.Second
)

// forEach calls fn for 0 to n-1, topicsAtOnce at a time.
func forEach(n int, fn func(i int)) {
	var g errgroup.Group
	g.SetLimit(topicsAtOnce)
	for i := range n {
		g.Go(func() error { fn(i); return nil })
	}
	_ = g.Wait() // there are no errors
}

func (c *conn) metadata(ctx context.Context, r *kmsg.MetadataRequest) kmsg.Response {
	brokers, err := c.cfg.Brokers(ctx)
	var names []string
	for _, t := range r.Topics {
		names = append(names, text(t.Topic))
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	all := r.Topics == nil || r.Version == 0 && len(r.Topics) == 0
	if all && err == nil {
		names, err = c.listTopics(ctx)
	}
	if err == nil && len(brokers) == 0 {
		err = errors.New("no broker is known yet")
	}
	if err != nil { // the response has no field for it, and clients ask another broker
		c.closing = err
		return nil
	}
	response := kmsg.NewPtrMetadataResponse()
	response.ClusterID, response.ControllerID = &c.cfg.Cluster, int32(c.nearest(brokers, nil))
	for _, b := range brokers {
		response.Brokers = append(response.Brokers,
			kmsg.MetadataResponseBroker{NodeID: int32(b.Node), Host: b.Host, Port: int32(b.Port)})
	}
	create := !all && (r.AllowAutoTopicCreation || r.Version < 4)
	response.Topics = make([]kmsg.MetadataResponseTopic, len(names))
	electing, cancel := context.WithTimeout(ctx, electionWait)
	defer cancel()
	forEach(len(names), func(i int) {
		for again := true; again; {
			response.Topics[i] = c.describeTopic(ctx, names[i], create, brokers)
			again = response.Topics[i].ErrorCode == kerr.LeaderNotAvailable.Code && retry.Sleep(electing, settingUp/10)
		}
	})
	c.divert(ctx, response.Topics)
	if all {
		response.Topics = slices.DeleteFunc(response.Topics, func(t kmsg.MetadataResponseTopic) bool {
			return t.ErrorCode != 0 && t.ErrorCode != kerr.LeaderNotAvailable.Code
		})
	}
	return response
}

func (c *conn) divert(ctx context.Context, described []kmsg.MetadataResponseTopic) {
	topics, to := c.diverted(ctx)
	for _, t := range described {
		if slices.Contains(topics, *t.Topic) {
			for i := range t.Partitions {
				t.Partitions[i].Leader = int32(to)
			}
		}
	}
}

func (s *Server) listTopics(ctx context.Context) (names []string, _ error) {
	for after := ""; ; {
		page, err := s.cfg.Topics.List(ctx, after, dc.MaxScanPage)
		if errors.Is(err, dc.Denied) {
			return nil, nil
		}
		if err != nil || len(page) == 0 {
			return names, err
		}
		for _, d := range page {
			if after = d.Name; checkTopicName(d.Name) == nil {
				names = append(names, d.Name)
			}
		}
	}
}

func (c *conn) describeTopic(ctx context.Context, name string, create bool, brokers []Broker) kmsg.MetadataResponseTopic {
	t := kmsg.NewMetadataResponseTopic()
	t.Topic = &name
	st, err := c.stat(ctx, name)
	if errors.Is(err, dc.NotFound) && create {
		if err = c.create(ctx, name, client.TopicSettings{Partitions: 1}); err == nil || errors.Is(err, dc.Exists) {
			st, err = c.stat(ctx, name)
		}
	}
	if err == nil {
		t.TopicID, err = c.shownID(ctx, name)
	}
	if t.ErrorCode = code(err); t.ErrorCode == kerr.RequestTimedOut.Code {
		t.ErrorCode = kerr.LeaderNotAvailable.Code
	}
	if err != nil {
		return t
	}
	for i, p := range st.Partitions {
		replicas := c.cfg.Client.Leader(p.Group)
		described := kmsg.NewMetadataResponseTopicPartition()
		described.Partition, described.Leader = int32(i), int32(c.nearest(brokers, replicas))
		for _, n := range replicas {
			if described.Replicas = append(described.Replicas, int32(n)); listens(brokers, n) {
				described.ISR = append(described.ISR, int32(n))
			}
		}
		t.Partitions = append(t.Partitions, described)
	}
	return t
}

func listens(brokers []Broker, n dc.NodeID) bool {
	return slices.ContainsFunc(brokers, func(b Broker) bool { return b.Node == n })
}

// nearest chooses the broker for a group with these replicas, the leader first. Any other would only add a hop.
func (c *conn) nearest(brokers []Broker, replicas []dc.NodeID) dc.NodeID {
	for _, n := range append(slices.Clip(replicas), c.cfg.Node) {
		if listens(brokers, n) {
			return n
		}
	}
	return brokers[0].Node
}

// stat describes a topic to a caller whom the policy lets read or write it. It waits briefly for a topic that another
// client may be setting up, whose settings must hold for its first message.
func (c *conn) stat(ctx context.Context, name string) (st client.TopicStat, err error) {
	who, _ := dc.PrincipalOf(ctx)
	log := "topics/" + name + "/log"
	if err = checkTopicName(name); err == nil && c.cfg.Authorize(who, dc.VerbWrite, log) != nil {
		err = c.cfg.Authorize(who, dc.VerbRead, log)
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	for err == nil {
		var d client.Descriptor
		if d, err = c.topic(ctx, name); err == nil {
			st, err = c.cfg.Topics.Stat(ctx, d)
		}
		untouched := !st.Configured && st.Total().Next == 0
		if err != nil || !untouched || !c.isNew(d) || !retry.Sleep(ctx, settingUp/20) {
			break
		}
	}
	return st, err
}

func (c *conn) isNew(d client.Descriptor) bool { return c.cfg.Now().Sub(d.Created).Abs() < settingUp }
