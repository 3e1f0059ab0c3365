package topic

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// Guard returns the rows of the service. They judge the policy and, if the caller's kernel is not trusted, the modes
// that fs/topicfs shows. For the policy a topic's messages are its file "log", through whichever file they are reached.
func (s *Service) Guard() guard.Table {
	read := inTopicRow(s, func(a *access, _ *dcpb.TopicFetchRequest) error { return a.read() })
	return guard.Table{
		dcpb.Topics_Change_FullMethodName:  {Class: guard.User, Check: guard.For(s.checkChange)},
		dcpb.Topics_Receipt_FullMethodName: {Class: guard.User}, // it has only offsets
		dcpb.Topics_Stat_FullMethodName: inTopicRow(s, func(a *access, r *dcpb.TopicStatRequest) error {
			if len(r.Await) > 0 {
				return a.read()
			}
			return a.may(a.name, a.perm, dc.MaySearch)
		}),
		dcpb.Topics_Fetch_FullMethodName:  read,
		dcpb.Topics_Follow_FullMethodName: read,

		dcpb.Topics_Groups_FullMethodName: inTopicRow(s, func(a *access, _ *dcpb.TopicGroupsRequest) error {
			return cmp.Or(a.may(a.name, a.perm, dc.MayRead), a.allow(dc.VerbRead, "groups"))
		}),
		dcpb.Topics_GroupSettings_FullMethodName: inTopicRow(s, func(a *access, _ *dcpb.TopicGroupRequest) error {
			return a.may(a.name, a.perm, dc.MaySearch) // they have what stat(2) shows
		}),
		dcpb.Topics_GroupStat_FullMethodName: inTopicRow(s, func(a *access, r *dcpb.TopicGroupRequest) error {
			return a.useGroup(r.Group, dc.VerbRead, dc.MayRead, dc.MayWrite)
		}),
		dcpb.Topics_Offsets_FullMethodName: inTopicRow(s, (*access).offsets),
		dcpb.Topics_Take_FullMethodName: inTopicRow(s, func(a *access, r *dcpb.TopicTakeRequest) error {
			return a.take(r.Group)
		}),
		dcpb.Topics_Wait_FullMethodName: inTopicRow(s, func(a *access, r *dcpb.TopicGroupRequest) error {
			return a.take(r.Group)
		}),
		dcpb.Topics_Settle_FullMethodName: inTopicRow(s, (*access).settle),

		dcpb.Topics_Deliver_FullMethodName: {Class: guard.Members},
		dcpb.Topics_Changes_FullMethodName: {Class: guard.Members},

		dcpb.Topics_Starting_FullMethodName: {Class: guard.Members},
	}
}

// An access judges one call about one topic.
type access struct {
	s    *Service
	call *guard.Call
	id   uint64
	name string
	perm dc.Perm
	home dc.GroupID
}

func (s *Service) accessTo(ctx context.Context, c *guard.Call, id uint64) (a *access, err error) {
	a = &access{s: s, call: c, id: id}
	a.name, a.perm, a.home, err = s.cfg.Describe(ctx, dc.KindTopic, id)
	return a, err
}

func inTopicRow[R any](s *Service, check func(*access, R) error) guard.Row {
	return guard.Row{Class: guard.User, Check: func(ctx context.Context, c *guard.Call) error {
		var id uint64
		switch r := c.Request.(type) {
		case interface{ GetTopic() uint64 }:
			id = r.GetTopic()
		case interface{ GetTopic() *dcpb.TopicRef }:
			id = r.GetTopic().GetId()
		}
		a, err := s.accessTo(ctx, c, id)
		if err != nil {
			return err
		}
		return check(a, c.Request.(R))
	}}
}

func (a *access) allow(verb dc.Verb, file string) error {
	return a.s.cfg.Auth.Authorize(a.call.Who, verb, "topics/"+a.name+"/"+file)
}

// may checks a right to the files of a directory.
func (a *access) may(path string, dir dc.Perm, want dc.Right) error {
	if want |= dc.MaySearch; a.call.Modes && !a.call.Who.May(dir, want) {
		return a.call.Who.Refuse("", path, dir, want)
	}
	return nil
}

func (a *access) read() error {
	return cmp.Or(a.may(a.name, a.perm, dc.MayRead), a.allow(dc.VerbRead, "log"))
}

func (a *access) write() error {
	return cmp.Or(a.may(a.name, a.perm, dc.MayWrite), a.allow(dc.VerbWrite, "log"))
}

// groupPerm returns the owner and mode of a consumer group, once the caller has got to it.
func (a *access) groupPerm(name string) (perm dc.Perm, err error) {
	if err := a.may(a.name, a.perm, dc.MaySearch); err != nil || !a.call.Modes {
		return perm, err
	}
	t, err := a.s.admit(a.call.Request.(interface{ GetHeader() *dcpb.Header }).GetHeader())
	if err != nil {
		return perm, err
	}
	err = t.replica.Local(inTopic(a.id, func(rd storage.Reader, _ *command.TopicState) error {
		g, err := topic.Group(rd, a.id, name)
		if err == nil {
			set, mode := g.Settings, a.perm.Mode&0o777
			perm = dc.Perm{UID: *cmp.Or(set.Uid, &a.perm.UID), GID: *cmp.Or(set.Gid, &a.perm.GID)}
			perm.Mode = *cmp.Or(set.Mode, &mode)
		}
		return err
	}))
	return perm, err
}

// useGroup requires a verb of the policy, and any of some rights, on a consumer group.
func (a *access) useGroup(name string, verb dc.Verb, anyOf ...dc.Right) error {
	if err := cmp.Or(checkGroupName(name), a.allow(verb, "groups/"+name)); err != nil {
		return err
	}
	perm, err := a.groupPerm(name)
	if err != nil {
		return err
	}
	for _, want := range anyOf {
		if err = a.may(a.name+"/groups/"+name, perm, want); err == nil {
			break
		}
	}
	return err
}

// take requires write in the policy, because reading from a group changes it. A grant of the group is enough.
func (a *access) take(group string) error {
	err := a.s.cfg.Auth.Authorize(policy.Unnarrowed(a.call.Who), dc.VerbRead, "topics/"+a.name+"/log")
	if err = cmp.Or(err, a.may(a.name, a.perm, dc.MayRead)); err != nil {
		return err
	}
	return a.useGroup(group, dc.VerbWrite, dc.MayRead)
}

// settle is for writers of "ack", and for readers, which settle what they have taken.
func (a *access) settle(r *dcpb.TopicSettleRequest) error {
	if a.may(a.name, a.perm, dc.MayRead) != nil {
		return a.useGroup(r.Group, dc.VerbWrite, dc.MayWrite)
	}
	return a.useGroup(r.Group, dc.VerbWrite, dc.MayRead, dc.MayWrite)
}

func (s *Service) checkChange(ctx context.Context, c *guard.Call, r *dcpb.TopicChangeRequest) error {
	a, err := s.accessTo(ctx, c, r.Command.GetTopic())
	if err != nil {
		return err
	}
	if commit := r.Command.GetCommit(); commit != nil { // it goes to the groups of its partitions
		return a.useGroup(commit.Name, dc.VerbWrite, dc.MayWrite)
	}
	if r.Command.GetTrim() != nil { // so does this
		return a.own()
	}
	if r.Command.GetPublish() == nil && c.Group != a.home { // another group would keep settings of its own
		return dc.Errorf(dc.Denied, "", a.name, "only its home, group %s, takes that command", a.home)
	}
	switch op := r.Command.GetOp().(type) {
	case *command.TopicCommand_Publish:
		return a.publish(ctx, op.Publish)
	case *command.TopicCommand_Set:
		if len(op.Set.GetConsumerGroups()) > 0 {
			return dc.Errorf(dc.Denied, "", a.name, "only a daemon sends consumer groups with the settings")
		}
		return cmp.Or(a.own(), a.checkGroups(op.Set.GetSettings().GetGroups()...))
	case *command.TopicCommand_Safeguards:
		if op.Safeguards.OnlyQuota() && s.cfg.Auth.Administers(c.Who, "topics/"+a.name) {
			return nil
		}
		return a.own()
	case *command.TopicCommand_Drop:
		return a.own()
	case *command.TopicCommand_PutGroup:
		return a.putGroup(ctx, op.PutGroup)
	case *command.TopicCommand_DropGroup:
		return a.dropGroup(op.DropGroup)
	case *command.TopicCommand_ExpireGroup:
		return a.dropGroup(op.ExpireGroup)
	case *command.TopicCommand_Seek:
		return a.useGroup(op.Seek.GetName(), dc.VerbWrite, dc.MayWrite)
	}
	return nil // the handler refuses all others
}

func (a *access) own() error {
	if a.call.Modes && !a.call.Who.Owns(a.perm) {
		return dc.Errorf(dc.Denied, "", a.name, "it belongs to uid %d", a.perm.UID)
	}
	return a.s.cfg.Auth.AuthorizeBelow(a.call.Who, dc.VerbWrite, "topics/"+a.name)
}

func (a *access) publish(ctx context.Context, c *command.TopicPublish) error {
	if err := cmp.Or(a.write(), topic.CheckPublish(c)); err != nil {
		return err
	}
	checked := []uint64{a.id}
	for _, part := range c.GetParts() {
		if !slices.Contains(checked, part.Topic) {
			if _, err := a.writable(ctx, part.Topic); err != nil {
				return err
			}
			checked = append(checked, part.Topic)
		}
		if err := cmp.Or(a.checkGroups(part.Group), a.checkBatch(part)); err != nil {
			return err
		}
	}
	return nil
}

// writable checks another topic that messages are to go to.
func (a *access) writable(ctx context.Context, id uint64) (*access, error) {
	other, err := a.s.accessTo(ctx, a.call, id)
	if err != nil {
		return nil, err
	}
	return other, other.write()
}

// checkGroups keeps a worker from filling outboxes that nothing will empty. A group that has just been made may not be
// in this node's map yet, so the client is told to try again.
func (a *access) checkGroups(groups ...uint64) error {
	for _, g := range groups {
		if a.call.Worker && dc.GroupID(g) != a.call.Group && !a.s.cfg.IsTopicGroup(dc.GroupID(g)) {
			return dc.Errorf(dc.Unavailable, "", a.name, "this node knows no topic group %s", dc.GroupID(g))
		}
	}
	return nil
}

// checkBatch decodes what a worker has encoded. The machine reads only a batch's head, and a damaged batch would stop
// every reader of the topic.
func (a *access) checkBatch(part *command.TopicPart) error {
	if !a.call.Worker {
		return nil
	}
	head, _ := batch.ReadHead(part.Batch) // CheckParts has read it
	text, err := batch.Render(nil, part.Batch)
	if err != nil || uint64(len(text)) != head.LogBytes || head.Span != head.Count ||
		part.Partition >= dc.MaxTopicPartitions {
		return dc.Errorf(dc.Invalid, "", a.name, "a batch of messages is malformed")
	}
	flags, err := batch.Inspect(part.Batch)
	if err == nil && flags != 0 {
		err = a.s.cfg.Formats.Check(dc.Format013)
	}
	if err == nil && flags&message.Unrestricted != 0 {
		err = a.s.cfg.Formats.Check(dc.Format014)
	}
	if err == nil && batch.Large(part.Batch) {
		err = a.s.cfg.Formats.Check(dc.Format016)
	}
	return err
}

func (a *access) putGroup(ctx context.Context, put *command.TopicPutGroup) (err error) {
	name, set := put.GetName(), cmp.Or(put.GetSettings(), &command.TopicGroupSettings{})
	chmod := cmp.Or(set.Uid, set.Gid, set.Mode) != nil
	configures := set.VisibilityMs != nil || cmp.Or(set.MaxDeliveries, set.Prefetch) != nil
	redirects := set.DeadLetter != nil || cmp.Or(set.DeadLetterTopic, set.DeadLetterGroup) != nil ||
		set.DeadLetterFraming != nil
	switch {
	case put.GetCreate():
		err = a.createGroup(name, set)
	case chmod && !configures && !redirects:
		err = cmp.Or(checkGroupName(name), a.allow(dc.VerbWrite, "groups/"+name))
	default:
		err = a.useGroup(name, dc.VerbWrite, dc.MayWrite)
	}
	if err == nil && chmod && !put.GetCreate() && a.call.Modes {
		var perm dc.Perm
		if perm, err = a.groupPerm(name); err == nil {
			_, err = a.call.Who.ChangePerm(perm, set.Mode, set.Uid, set.Gid)
		}
	}
	if err != nil || !redirects {
		return err
	}
	return a.deadLetters(ctx, name, set)
}

// createGroup requires that the new group is the caller's, with a gid of the caller's or the topic's.
func (a *access) createGroup(name string, set *command.TopicGroupSettings) error {
	who := a.call.Who
	if a.call.Modes && who.UID != 0 &&
		(set.Uid != nil && *set.Uid != who.UID || set.Gid != nil && *set.Gid != a.perm.GID && !who.InGroup(*set.Gid)) {
		return dc.Errorf(dc.NotOwner, "", a.name, "a new consumer group must belong to uid %d, who makes it", who.UID)
	}
	return cmp.Or(checkGroupName(name), a.may(a.name, a.perm, dc.MayWrite), a.allow(dc.VerbWrite, "groups/"+name))
}

// deadLetters checks a change of where a group's dead letters go. Whoever says that can read them.
func (a *access) deadLetters(ctx context.Context, group string, set *command.TopicGroupSettings) error {
	if err := a.take(group); err != nil {
		return err
	}
	if set.DeadLetterTopic == nil || set.DeadLetterGroup == nil {
		return dc.Errorf(dc.Invalid, "", a.name, "a dead-letter topic needs its id and its home")
	}
	if *set.DeadLetterTopic == 0 && *set.DeadLetterGroup == 0 {
		return nil
	}
	letters, err := a.writable(ctx, *set.DeadLetterTopic)
	if err == nil && dc.GroupID(*set.DeadLetterGroup) != letters.home {
		err = dc.Errorf(dc.Invalid, "", letters.name, "its home is group %s", letters.home)
	}
	return err
}

// dropGroup is rmdir(2) in "groups", which has the topic's mode. The group's own mode protects it too, though not from
// the two owners.
func (a *access) dropGroup(name string) error {
	if err := cmp.Or(checkGroupName(name), a.allow(dc.VerbWrite, "groups/"+name)); err != nil || !a.call.Modes {
		return err
	}
	perm, err := a.groupPerm(name)
	if errors.Is(err, dc.NotFound) { // an earlier attempt may have removed it, and only the machine knows that
		return a.may(a.name, a.perm, dc.MayWrite)
	}
	who, path := a.call.Who, a.name+"/groups/"+name
	if err := cmp.Or(err, who.CheckRemove("", path, a.perm, perm)); err != nil || who.Owns(perm) || who.Owns(a.perm) {
		return err
	}
	return a.may(path, perm, dc.MayWrite)
}
