package topic

import (
	"context"
	"log/slog"
	"strings"

	"google.golang.org/grpc"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// Descriptors is where a topic's name and id are kept; *client.Meta is one.
type Descriptors interface {
	RemoveDescriptor(ctx context.Context, kind string, id uint64) error
}

// Post reaches the leaders of other topic groups; *client.Topics is one.
type Post interface {
	Deliver(ctx context.Context, to dc.GroupID, parcels *command.TopicDeliver) (*dcpb.TopicDeliverReply, error)
}

// Config is what the service needs.
type Config struct {
	Descriptors Descriptors // told when a dropped topic is swept
	Post        Post
	Local       func(dc.GroupID) (replica.Replica, bool) // this node's replica, leading or not
	Allowed     func() error                             // says why this version's commands cannot be proposed yet; default: they can
	Log         *slog.Logger                             // default: discard

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate

	// These are needed for the rows of Guard. client.Meta has Describe.
	Auth         *cache.Cache
	Describe     func(ctx context.Context, kind string, id uint64) (name string, _ dc.Perm, home dc.GroupID, _ error)
	IsTopicGroup func(dc.GroupID) bool
}

// Service serves the topic groups that this node leads.
type Service struct {
	dcpb.UnimplementedTopicsServer
	cfg Config

	leaders replica.Leaders[term]
}

var _ dcpb.TopicsServer = (*Service)(nil)

// New makes the service. It does nothing until its Kind is given to a node.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Allowed == nil {
		cfg.Allowed = func() error { return nil }
	}
	return &Service{cfg: cfg}
}

// Kind says how a node runs topic groups.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name:       dc.KindTopic,
		Machine:    topic.New,
		CacheBytes: 4 * dc.MiB,
		WriteAfter: replica.WriteSoon,
		LeadAfter:  dc.ShortLease,
		Lead:       s.lead,
		Applied: func(g dc.GroupID, _ dc.Index, events []any) {
			if t := s.leaders.Of(g); t != nil {
				t.observe(events)
			}
		},
		Register: func(r grpc.ServiceRegistrar) { dcpb.RegisterTopicsServer(r, s) },
	}
}

// admit finds the term that a request is for.
func (s *Service) admit(h *dcpb.Header) (*term, error) {
	if _, err := rpc.Authorize(h, dc.VerbUse, "topics"); err != nil {
		return nil, err
	}
	g := dc.GroupID(h.Group)
	t := s.leaders.Of(g)
	switch {
	case t == nil:
		return nil, notLeading(g)
	case t.serving.Load():
		return t, nil
	}
	if err := s.cfg.Allowed(); err != nil {
		return nil, err
	}
	return nil, dc.Errorf(dc.NotLeader, "", "",
		"the leader of group %s is not ready; its log shows whether it is converting the topics of an earlier version",
		g)
}

func notLeading(g dc.GroupID) error {
	return dc.Errorf(dc.NotLeader, "", "", "this node does not lead group %s", g)
}

// view admits a request and runs fn on a linearizable view in which a topic lives.
func (s *Service) view(ctx context.Context, h *dcpb.Header, id uint64, fn func(storage.Reader, *command.TopicState) error) error {
	t, err := s.admit(h)
	if err != nil {
		return err
	}
	return t.replica.View(ctx, inTopic(id, fn))
}

func inTopic(id uint64, fn func(storage.Reader, *command.TopicState) error) func(storage.Reader) error {
	return func(rd storage.Reader) error {
		st, err := topic.State(rd, id)
		if err != nil {
			return err
		}
		return fn(rd, st)
	}
}

// Change replicates one of the commands that are for clients to give.
func (s *Service) Change(ctx context.Context, r *dcpb.TopicChangeRequest) (*command.TopicResult, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	c := &command.TopicCommand{Topic: r.Command.GetTopic(), Op: r.Command.GetOp()}
	switch op := c.Op.(type) {
	case *command.TopicCommand_Publish:
		c.Quotas, err = r.Command.Quotas, t.checkRoom(op.Publish.Parts)
		if err == nil && r.Command.Sequence != nil {
			c.Sequence, err = sequenceOf(rpc.Principal(r.Header), r.Command.Sequence), s.cfg.Formats.Check(dc.Format013)
		}
	case *command.TopicCommand_Safeguards:
		c.Op, err = s.safeguardsBy(ctx, rpc.Principal(r.Header), c.Topic, op.Safeguards)
	case *command.TopicCommand_EndTrash:
		if !rpc.Principal(r.Header).Daemon() {
			err = dc.Errorf(dc.Denied, "", "", "only daemons may take a topic out of the trash")
		}
	case *command.TopicCommand_Commit:
		if err = s.cfg.Formats.Check(dc.Format013); err == nil && len(op.Commit.GetStarts()) > 0 {
			err = s.cfg.Formats.Check(dc.Format015)
		}
	case *command.TopicCommand_PutGroup:
		err = checkGroupName(op.PutGroup.Name)
	case *command.TopicCommand_ExpireGroup:
		err = s.checkBroker(r.Header)
	case *command.TopicCommand_Trim:
		return &command.TopicResult{}, t.deleteBefore(ctx, c.Topic, op.Trim)
	case *command.TopicCommand_Set, *command.TopicCommand_Drop, *command.TopicCommand_DropGroup, *command.TopicCommand_Seek:
	default:
		err = dc.Errorf(dc.Denied, "", "", "%T is not a command for clients", op)
	}
	if err == nil && (c.GetCommit().GetMembership() != 0 || c.GetPutGroup().GetSettings().GetExpiresMs() != 0) {
		err = s.cfg.Formats.Check(dc.Format014)
	}
	if err == nil && needsFormat016(c) {
		err = s.cfg.Formats.Check(dc.Format016)
	}
	if err != nil {
		return nil, err
	}
	if r.Command.GetPublish() == nil {
		ctx = replica.Freeing(ctx) // only messages are refused when the disk has reached its reserve
	}
	result, err := t.propose(ctx, rpc.RequestID(r.Header), c)
	if err == nil && c.GetDrop() != nil {
		err = t.reportTrashed(ctx, c.Topic)
	}
	if err == nil && c.Sequence != nil && c.GetPublish().TellTime && result.TimeMs == 0 { // a producer's repetition
		result.TimeMs = t.appendedAt(c.GetPublish().Parts[0], uint64(result.Offsets[0]))
	}
	return result, err
}

func needsFormat016(c *command.TopicCommand) bool {
	publish, set := c.GetPublish(), c.GetSet().GetSettings()
	return publish.GetLarge() || publish.GetTellTime() || set.GetMaxMessageBytes() != 0 || set.GetAppendTime()
}

// appendedAt returns the time of the message at an offset of the part's partition; 0 if it cannot be read any more.
func (t *term) appendedAt(part *command.TopicPart, offset uint64) (ms uint64) {
	_ = t.replica.Local(func(rd storage.Reader) error { // the publish has succeeded all the same
		for r := range topic.ReadPartition(rd, part.Topic, part.Partition).Records(rd, topic.AtOffset(offset)) {
			if r.Offset <= offset {
				ms = r.TimeMs
			}
			break
		}
		return nil
	})
	return ms
}

func checkGroupName(name string) error {
	if name == "" || strings.ContainsAny(name, "/\x00") || name == "." || name == ".." || name == ".dc" {
		return dc.Errorf(dc.Invalid, "", "",
			`invalid consumer group name: it cannot be empty, ".", ".." or ".dc", or contain "/" or NUL`)
	}
	return nil
}
