package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
	"missingos/storage/command"
)

// TopicDescriptors is where topics' names and ids are kept, and which groups there are for them; *Meta is one.
type TopicDescriptors interface {
	CreateDescriptor(ctx context.Context, kind, name string, mode uint32) (Descriptor, error)
	Descriptor(ctx context.Context, kind, name string) (Descriptor, error)
	Forget(kind, name string)
	ListDescriptors(ctx context.Context, kind, after string, limit int) ([]Descriptor, error)
	MarkDropping(ctx context.Context, kind string, id uint64) error
	TopicGroups(ctx context.Context, want int) (groups []dc.GroupID, coming bool, err error)
}

var _ TopicDescriptors = (*Meta)(nil)

// TopicReplicas is this node's own replicas; the topic service is one. Skim hands fn the batches that a Fetch of any replica would give, and where
// each begins in `log`. They are valid only during that call, which is why it is no call of the service's protocol.
type TopicReplicas interface {
	Skim(r *dcpb.TopicFetchRequest, fn func(at uint64, batch []byte)) error
}

// Topics is the front of /dc/topics: logs of messages and their consumer groups. It is safe for concurrent use.
type Topics struct {
	// These may be set before the first call.
	Nearby  TopicReplicas // is asked first by Read
	Leaders TopicLeaders  // is needed for Coordinate
	Runs    func() error  // says why deliveries cannot be settled by runs yet; nil: they can

	c         *Client
	meta      TopicDescriptors
	pending   *semaphore.Weighted // bytes being published
	publishes convoys[*packing, int64]

	leasedTopics holder.Expiring[uint64, TopicSettings]
	leasedGroups holder.Expiring[groupName, GroupSettings]
	kept         keptDeliveries
	handedOut    handedOut
	scanned      scanMarks

	mu      sync.Mutex
	layouts map[uint64]*layout
}

// A layout is a topic's settings as last seen. Requests name its version, so a wrong one is found out (dc.Conflict).
type layout struct {
	d      Descriptor
	set    *command.TopicSettings
	ref    *dcpb.TopicRef
	groups []dc.GroupID  // each once, the home first
	turn   atomic.Uint32 // among the partitions, for messages without a key
}

func (l *layout) partitions() uint32 { return uint32(max(1, len(l.set.Groups))) }

// large tells whether the topic takes messages above dc.MaxValueBytes.
func (l *layout) large() bool { return l.set.MaxMessageBytes > dc.MaxValueBytes }

func (l *layout) messageLimit() int {
	return TopicSettings{MaxMessageBytes: l.set.MaxMessageBytes}.MessageLimit()
}

func (l *layout) groupOf(partition uint32) dc.GroupID {
	if partition == 0 {
		return l.d.Group
	}
	return dc.GroupID(l.set.Groups[partition])
}

// NewTopics makes the front.
func NewTopics(c *Client, meta TopicDescriptors) *Topics {
	t := &Topics{c: c, meta: meta, pending: semaphore.NewWeighted(dc.MaxTopicPendingBytes), layouts: map[uint64]*layout{}}
	t.publishes.send, t.publishes.changes = t.sendPublishes, true
	return t
}

// Create makes a topic; dc.Exists if the name is taken.
func (t *Topics) Create(ctx context.Context, name string, mode uint32) (Descriptor, error) {
	d, err := t.meta.CreateDescriptor(ctx, dc.KindTopic, name, mode)
	return d, wrap(err, "topic.mkdir", name)
}

// Topic finds a topic; dc.NotFound if there is none.
func (t *Topics) Topic(ctx context.Context, name string) (Descriptor, error) {
	d, err := t.meta.Descriptor(ctx, dc.KindTopic, name)
	if err == nil && d.State != "ready" {
		err = dc.Errorf(dc.NotFound, "", "", "the topic is being dropped")
	}
	return d, wrap(err, "topic.lookup", name)
}

// SetPerm is chmod(2) and chown(2) of a topic, as [Meta.SetPerm] describes.
func (t *Topics) SetPerm(ctx context.Context, d Descriptor, mode, uid, gid *uint32) error {
	meta, ok := t.meta.(interface {
		SetPerm(ctx context.Context, d Descriptor, mode, uid, gid *uint32) (Descriptor, error)
	})
	if !ok {
		return dc.Errorf(dc.Unsupported, "topic.setattr", d.Name,
			"this store cannot change the owner or mode of a topic")
	}
	_, err := meta.SetPerm(ctx, d, mode, uid, gid)
	return wrap(err, "topic.setattr", d.Name)
}

// List gives up to limit topics in name order, strictly after a name.
func (t *Topics) List(ctx context.Context, after string, limit int) ([]Descriptor, error) {
	all, err := t.meta.ListDescriptors(ctx, dc.KindTopic, after, limit)
	return all, wrap(err, "topic.list", "")
}

// Drop removes a topic with its messages and consumer groups; with onlyIfEmpty it is dc.NotEmpty if it has any. It may be repeated.
func (t *Topics) Drop(ctx context.Context, d Descriptor, onlyIfEmpty bool) error {
	if err := t.mayDrop(ctx, d); err != nil {
		return wrap(err, "topic.drop", d.Name)
	}
	_, err := t.change(ctx, d.Group, &command.TopicCommand{Topic: d.ID, Op: &command.TopicCommand_Drop{Drop: &command.TopicDrop{OnlyIfEmpty: onlyIfEmpty}}})
	if err == nil || errors.Is(err, dc.NotFound) { // dropped before, but the descriptor is there
		err = t.meta.MarkDropping(ctx, dc.KindTopic, d.ID) // the home's sweep would, a moment later
	}
	return wrap(err, "topic.drop", d.Name)
}

// mayDrop checks that the caller owns a topic. The meta group checks that too, but only after the messages are gone.
func (t *Topics) mayDrop(ctx context.Context, d Descriptor) error {
	p, _ := dc.PrincipalOf(ctx)
	if p.UID == 0 {
		return nil
	}
	switch now, err := t.meta.Descriptor(ctx, dc.KindTopic, d.Name); {
	case err == nil && now.ID == d.ID:
		d = now
	case err != nil && !errors.Is(err, dc.NotFound):
		return err
	}
	if !p.Owns(d.Perm()) {
		return dc.Errorf(dc.Denied, "", "", "it belongs to uid %d", d.UID)
	}
	return nil
}

// Deliver hands parcels to the leader of a group, for the leader of another. It may be repeated.
func (t *Topics) Deliver(ctx context.Context, to dc.GroupID, parcels *command.TopicDeliver) (*dcpb.TopicDeliverReply, error) {
	return topicCall(ctx, t.c.Query, to, func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicDeliverReply, error) {
		return c.Deliver(ctx, &dcpb.TopicDeliverRequest{Header: h, Parcels: parcels})
	})
}

// wrap gives an error an operation and a path unless it has one.
func wrap(err error, op, path string) error {
	if e, ok := errors.AsType[*dc.Error](err); ok && e.Op != "" && e.Path != "" {
		return err
	}
	return dc.Wrap(err, op, path)
}

// topicCall makes one call to a group by route, which is Client.Query or one of its kin.
func topicCall[R any](ctx context.Context, route func(context.Context, dc.GroupID, Call) error, g dc.GroupID, call func(context.Context, dcpb.TopicsClient, *dcpb.Header) (R, error)) (out R, err error) {
	err = route(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		out, err = call(ctx, dcpb.NewTopicsClient(cc), h)
		return err
	})
	return out, err
}

// change has group g decide a command, and waits until the others that it concerns have applied their parts. It gives the results by group.
func (t *Topics) change(ctx context.Context, g dc.GroupID, c *command.TopicCommand) (map[dc.GroupID]*command.TopicResult, error) {
	lost := false
	result, err := topicCall(ctx, t.c.Mutate, g, func(ctx context.Context, cc dcpb.TopicsClient, h *dcpb.Header) (*command.TopicResult, error) {
		result, err := cc.Change(ctx, &dcpb.TopicChangeRequest{Header: h, Command: c})
		lost = lost || answerLost(err)
		return result, err
	})
	// A full disk refuses an attempt before it is known for a repetition.
	if errors.Is(err, dc.Interrupted) || lost && errors.Is(err, dc.NoSpace) {
		return nil, mayHaveHappened(err)
	}
	if err != nil {
		return nil, err
	}
	results := map[dc.GroupID]*command.TopicResult{g: result}
	for _, ticket := range result.Tickets {
		to := dc.GroupID(ticket.Group)
		results[to], err = topicCall(ctx, t.c.Query, to, func(ctx context.Context, cc dcpb.TopicsClient, h *dcpb.Header) (*command.TopicResult, error) {
			return cc.Receipt(ctx, &dcpb.TopicReceiptRequest{Header: h, From: &command.TopicTicket{Group: uint64(g), Number: ticket.Number}})
		})
		if err != nil {
			return nil, dc.Errorf(dc.Unavailable, "", "",
				"the change is accepted and will take effect, so do not repeat it; group %s has not applied its part "+
					"yet: %v", to, err)
		}
	}
	return results, nil
}

// layout gives the one that is known of a topic, or asks for it.
func (t *Topics) layout(ctx context.Context, d Descriptor) (*layout, error) {
	t.mu.Lock()
	l := t.layouts[d.ID]
	t.mu.Unlock()
	if l != nil {
		return l, nil
	}
	l, _, err := t.askHome(ctx, d)
	return l, err
}

// layoutWith gives one that has a partition; dc.Invalid if the topic has none such.
func (t *Topics) layoutWith(ctx context.Context, d Descriptor, partition uint32) (*layout, error) {
	l, err := t.layout(ctx, d)
	if err == nil && partition >= l.partitions() {
		l, _, err = t.askHome(ctx, d)
	}
	if err == nil && partition >= l.partitions() {
		err = noPartition(l, partition)
	}
	return l, err
}

func noPartition(l *layout, partition uint32) error {
	return dc.Errorf(dc.Invalid, "", "", "there is no partition %d: the topic has %d, counted from 0", partition, l.partitions())
}

// askHome gives a topic's current layout, and the rest of what its home says.
func (t *Topics) askHome(ctx context.Context, d Descriptor) (*layout, *dcpb.TopicStatReply, error) {
	reply, err := t.stat(ctx, d, d.Group, statOptions{})
	if err != nil {
		return nil, nil, err
	}
	return t.learnLayout(d, reply.State.Settings), reply, nil
}

func (t *Topics) learnLayout(d Descriptor, set *command.TopicSettings) *layout {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.layouts[d.ID]; l != nil && l.set.Version == set.Version {
		return l
	}
	l := &layout{d: d, set: set, ref: &dcpb.TopicRef{Id: d.ID, Version: set.Version}}
	for p := range l.partitions() {
		if g := l.groupOf(p); !slices.Contains(l.groups, g) {
			l.groups = append(l.groups, g)
		}
	}
	if len(t.layouts) >= maxDescriptors {
		clear(t.layouts)
	}
	t.layouts[d.ID] = l
	return l
}

// statOptions are the optional fields of a dcpb.TopicStatRequest.
type statOptions struct {
	dirLease, shortLease bool
	group                string
	await                []*command.TopicCursor
	waitMs               uint32
}

func (t *Topics) stat(ctx context.Context, d Descriptor, g dc.GroupID, o statOptions) (*dcpb.TopicStatReply, error) {
	reply, err := topicCall(ctx, t.c.Query, g, func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicStatReply, error) {
		return c.Stat(ctx, &dcpb.TopicStatRequest{
			Header: h, Topic: d.ID, DirLease: o.dirLease, ShortLease: o.shortLease, Group: o.group,
			Await: o.await, WaitMs: o.waitMs,
		})
	})
	if errors.Is(err, dc.NotFound) {
		t.meta.Forget(dc.KindTopic, d.Name)
	}
	return reply, err
}

// withLayout calls fn with a topic's layout, and again while that is refused as not the current one or while what fn refuses (dc.Invalid) may be
// for that reason. So may dc.TooLarge.
func (t *Topics) withLayout(ctx context.Context, d Descriptor, fn func(*layout) error) error {
	l, err := t.layout(ctx, d)
	for backoff := newBackoff(); err == nil; {
		refused := fn(l)
		if !errors.Is(refused, dc.Conflict) && !errors.Is(refused, dc.Invalid) && !errors.Is(refused, dc.TooLarge) {
			return refused
		}
		was := l.set.Version
		if l, _, err = t.askHome(ctx, d); err != nil || l.set.Version != was {
			continue
		}
		if !errors.Is(refused, dc.Conflict) {
			return refused
		}
		if !backoff.Wait(ctx) { // a parcel is on its way to the group that refused
			return dc.Errorf(dc.KindOf(ctx.Err()), "", "", "%v", refused)
		}
	}
	return err
}

// together runs fn for 0 to n-1 at the same time and gives the first error by number.
func together(n int, fn func(i int) error) error {
	if n == 1 {
		return fn(0)
	}
	var wg sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() { errs[i] = fn(i) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// firstOf runs fn for 0 to n-1 at the same time until one returns, and gives what that returned.
func firstOf(ctx context.Context, n int, fn func(ctx context.Context, i int) error) (first error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var once sync.Once
	_ = together(n, func(i int) error {
		err := fn(ctx, i)
		once.Do(func() { first = err })
		cancel()
		return nil
	})
	return first
}

// mayHaveHappened is the error of a change in the place of EINTR and ENOSPC, after which programs write again.
func mayHaveHappened(err error) error {
	return dc.Errorf(dc.Unavailable, "", "", "it may have taken effect: %v", err)
}
