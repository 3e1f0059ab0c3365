package kafka

import (
	"context"
	"errors"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/semaphore"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/kafka/group"
	"missingos/storage/command"
)

// A coordinator has the consumer groups for one term of this node as leader of the first topic group.
type coordinator struct {
	*group.Coordinator
	epoch  uint64
	over   <-chan struct{}
	topics *client.Topics

	saving  *semaphore.Weighted             // guards unsaved, and keeps the commands in order
	unsaved map[string]*command.KafkaMember // by id; nil for one that is gone
}

func (co *coordinator) stamp(serial uint64) *command.TopicStamp {
	return &command.TopicStamp{Epoch: co.epoch, Serial: serial}
}

// coordinators starts a coordinator at the first request of a term, and closes it when the term or Serve ends.
type coordinators struct {
	stopped <-chan struct{}
	running *sync.WaitGroup

	turn    *semaphore.Weighted // guards current
	current *coordinator
}

func newCoordinators(stopped <-chan struct{}, running *sync.WaitGroup) *coordinators {
	return &coordinators{stopped: stopped, running: running, turn: semaphore.NewWeighted(1)}
}

func (cs *coordinators) get(ctx context.Context, cfg *Config) (*coordinator, error) {
	if cs.turn.Acquire(ctx, 1) != nil {
		return nil, kerr.NotCoordinator
	}
	defer cs.turn.Release(1)
	if cs.current != nil {
		select {
		case <-cs.current.over:
		default:
			return cs.current, nil
		}
	}
	epoch, over, err := cfg.Topics.Coordinate(ctx)
	if err != nil {
		return nil, kerr.NotCoordinator
	}
	members, err := cfg.Topics.SavedMembers(ctx)
	if err != nil {
		return nil, kerr.NotCoordinator
	}
	co := &coordinator{
		Coordinator: group.Restore(members), epoch: epoch, over: over, topics: cfg.Topics,
		saving: semaphore.NewWeighted(1), unsaved: map[string]*command.KafkaMember{},
	}
	cs.current = co
	term, end := context.WithCancel(context.Background())
	cs.running.Go(func() { co.keepSaving(term, cfg.Log) })
	cs.running.Go(func() {
		defer end()
		defer co.Close()
		select {
		case <-over:
		case <-cs.stopped:
		}
	})
	return co, nil
}

// coordinatorOf returns the coordinator for a request about a group, and who the caller is to it.
func (c *conn) coordinatorOf(ctx context.Context, name, member string) (*coordinator, group.Caller, error) {
	p, _ := dc.PrincipalOf(ctx)
	who := group.Caller{Group: name, Member: member, UID: p.UID}
	if name == "" || name == "." || name == ".." || name == ".dc" || len(name) > dc.MaxNameBytes ||
		strings.ContainsAny(name, "/\x00") || !utf8.ValidString(name) {
		return nil, who, kerr.InvalidGroupID
	}
	co, err := c.coordinators.get(ctx, &c.cfg)
	return co, who, err
}

// groupCode is [code] for the outcome of a call about a group.
func groupCode(err error) int16 {
	if _, ok := errors.AsType[*kerr.Error](err); ok || err == nil {
		return code(err)
	}
	switch dc.KindOf(err) {
	case dc.Denied, dc.NotOwner:
		return kerr.GroupAuthorizationFailed.Code
	case dc.Busy:
		return kerr.InconsistentGroupProtocol.Code
	case dc.NoSpace:
		return kerr.GroupMaxSizeReached.Code
	case dc.Stale: // the client asks again, and then learns what has changed
		return kerr.NotCoordinator.Code
	}
	if known := code(err); known != kerr.RequestTimedOut.Code {
		return known
	}
	return kerr.CoordinatorNotAvailable.Code // the outcome is unknown, and clients try again
}

// tooManyGroups ends the connection of a request whose response would be far larger than itself.
func (c *conn) tooManyGroups(n int) bool {
	if n > dc.MaxKafkaPartitions {
		c.closing = refuse(kerr.InvalidRequest, "more than %d groups (MaxKafkaPartitions)", dc.MaxKafkaPartitions)
	}
	return n > dc.MaxKafkaPartitions
}

func (c *conn) findCoordinator(ctx context.Context, r *kmsg.FindCoordinatorRequest) kmsg.Response {
	if c.tooManyGroups(len(r.CoordinatorKeys)) {
		return nil
	}
	response := kmsg.NewPtrFindCoordinatorResponse()
	b, err := c.coordinatingBroker(ctx, r.CoordinatorType)
	if response.ErrorCode, response.ErrorMessage = code(err), errorMessage(err); err != nil {
		response.NodeID, response.Port = -1, -1
	} else {
		response.NodeID, response.Host, response.Port = int32(b.Node), b.Host, int32(b.Port)
	}
	for _, key := range r.CoordinatorKeys { // from version 4 on
		response.Coordinators = append(response.Coordinators, kmsg.FindCoordinatorResponseCoordinator{
			Key: key, NodeID: response.NodeID, Host: response.Host, Port: response.Port,
			ErrorCode: response.ErrorCode, ErrorMessage: response.ErrorMessage,
		})
	}
	return response
}

func (c *conn) coordinatingBroker(ctx context.Context, keyType int8) (Broker, error) {
	const groupKey, transactionKey = 0, 1
	switch keyType {
	case groupKey:
	case transactionKey:
		return Broker{}, refuse(kerr.TransactionalIDAuthorizationFailed, "transactions are not supported")
	default:
		return Broker{}, refuse(kerr.InvalidRequest, "there are no coordinators of type %d", keyType)
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	node, err := c.cfg.Topics.Coordinator(ctx)
	var brokers []Broker
	if err == nil {
		brokers, err = c.cfg.Brokers(ctx)
	}
	if err != nil {
		return Broker{}, refuse(kerr.CoordinatorNotAvailable, "%v", err)
	}
	for _, b := range brokers {
		if b.Node == node {
			return b, nil
		}
	}
	return Broker{}, refuse(kerr.CoordinatorNotAvailable, "node %d does not listen; see `dcctl kafka status`", node)
}
