package topic

import (
	"context"
	"maps"
	"sync"
	"time"

	"missingos/srv/dcpb"
)

const (
	startingFor = 2 * time.Minute // twice the time that sarama gives a member to set itself up
	maxStarting = 4096            // pairs of a client and a topic, for each user; further ones are not noted
)

// starting is the clients of Kafka that brokers send to the coordinator (docs/design/kafka.md#where-members-start).
// It is not replicated, since they tell the next coordinator again.
type starting struct {
	mu    sync.Mutex
	users map[uint32]map[starter]time.Time // until when
}

type starter struct {
	client uint64
	topic  string
}

// Starting notes topics in which a client is choosing where to start, or without any returns those that are noted.
func (s *Service) Starting(_ context.Context, r *dcpb.TopicStartingRequest) (*dcpb.TopicStartingReply, error) {
	t, err := s.admit(r.Header)
	if err == nil {
		err = s.checkBroker(r.Header)
	}
	if err != nil {
		return nil, err
	}
	return &dcpb.TopicStartingReply{Topics: t.starting.update(r)}, nil
}

func (s *starting) update(r *dcpb.TopicStartingRequest) (topics []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == nil {
		s.users = map[uint32]map[starter]time.Time{}
	}
	if s.users[r.Uid] == nil {
		s.users[r.Uid] = map[starter]time.Time{}
	}
	noted, now := s.users[r.Uid], time.Now()
	maps.DeleteFunc(noted, func(_ starter, until time.Time) bool { return now.After(until) })
	for _, name := range r.Add[:min(len(r.Add), maxStarting-len(noted))] {
		noted[starter{r.Client, name}] = now.Add(startingFor)
	}
	for who := range noted {
		if who.client == r.Client && len(r.Add) == 0 {
			topics = append(topics, who.topic)
		}
	}
	return topics
}
