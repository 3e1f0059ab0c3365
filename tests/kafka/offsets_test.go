package kafka

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// A speaker sends the requests of one group by hand. Without a member id it is outside any generation.
type speaker struct {
	t            *testing.T
	cl           *kgo.Client
	group, topic string
	member       string
	generation   int32
}

func newSpeaker(t *testing.T, cl *kgo.Client, group, topic string) *speaker {
	return &speaker{t: t, cl: cl, group: group, topic: topic, generation: -1}
}

func (s *speaker) want(got, want error) {
	s.t.Helper()
	if !errors.Is(got, want) {
		s.t.Fatalf("got %v, want %v", got, want)
	}
}

// join begins a generation, if the speaker is the only member.
func (s *speaker) join(edits ...func(*kmsg.JoinGroupRequest)) error {
	s.t.Helper()
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{s.topic}}
	r := &kmsg.JoinGroupRequest{
		Group: s.group, MemberID: s.member, SessionTimeoutMillis: 300_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "consumer",
		Protocols:    []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}},
	}
	for _, edit := range edits {
		edit(r)
	}
	joined, err := r.RequestWith(soon(s.t), s.cl)
	must(s.t, err)
	if joined.ErrorCode == kerr.MemberIDRequired.Code {
		s.member = joined.MemberID
		return s.join(edits...)
	}
	if joined.ErrorCode != 0 {
		return kerr.ErrorForCode(joined.ErrorCode)
	}
	s.generation = joined.Generation
	sync := &kmsg.SyncGroupRequest{Group: s.group, MemberID: s.member, Generation: s.generation}
	synced, err := sync.RequestWith(soon(s.t), s.cl)
	must(s.t, err)
	return kerr.ErrorForCode(synced.ErrorCode)
}

func (s *speaker) leave() error {
	s.t.Helper()
	r := &kmsg.LeaveGroupRequest{Group: s.group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: s.member}}}
	left, err := r.RequestWith(soon(s.t), s.cl)
	must(s.t, errors.Join(err, kerr.ErrorForCode(left.ErrorCode)))
	s.member, s.generation = "", -1
	return kerr.ErrorForCode(left.Members[0].ErrorCode)
}

func (s *speaker) commit(partition int32, offset int64, metadata string) error {
	s.t.Helper()
	r := &kmsg.OffsetCommitRequest{
		Group: s.group, MemberID: s.member, Generation: s.generation,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: s.topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{
			{Partition: partition, Offset: offset, Metadata: &metadata},
		}}},
	}
	response, err := r.RequestWith(soon(s.t), s.cl)
	must(s.t, err)
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

// fetchOffsets asks for the first partitions of a topic, or with 0 for the group's only topic.
func fetchOffsets(
	ctx context.Context, cl *kgo.Client, group, topic string, partitions int32,
) ([]kmsg.OffsetFetchResponseTopicPartition, error) {
	r := &kmsg.OffsetFetchRequest{Group: group}
	if partitions > 0 {
		r.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: topic}}
	}
	for p := range partitions {
		r.Topics[0].Partitions = append(r.Topics[0].Partitions, p)
	}
	response, err := r.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil || len(response.Topics) == 0 {
		return nil, err
	}
	return response.Topics[0].Partitions, nil
}

func (s *speaker) wantOffsets(partitions int32, want string) {
	s.t.Helper()
	offsets, err := fetchOffsets(soon(s.t), s.cl, s.group, s.topic, partitions)
	must(s.t, err)
	var words []string
	for _, o := range offsets {
		words = append(words, fmt.Sprint(o.Offset, *o.Metadata))
	}
	if got := strings.Join(words, " "); got != want {
		s.t.Fatalf("the offsets are %q, want %q", got, want)
	}
}

// describe returns the group's state and how many members it has.
func (s *speaker) describe() (string, error) {
	s.t.Helper()
	response, err := (&kmsg.DescribeGroupsRequest{Groups: []string{s.group}}).RequestWith(soon(s.t), s.cl)
	must(s.t, err)
	g := response.Groups[0]
	return fmt.Sprint(g.State, " ", len(g.Members)), kerr.ErrorForCode(g.ErrorCode)
}

func (s *speaker) wantState(want string) {
	s.t.Helper()
	if got, err := s.describe(); got != want || err != nil {
		s.t.Fatalf("the group is %q, %v; want %q", got, err, want)
	}
}

func (s *speaker) delete() error {
	s.t.Helper()
	response, err := (&kmsg.DeleteGroupsRequest{Groups: []string{s.group}}).RequestWith(soon(s.t), s.cl)
	must(s.t, err)
	return kerr.ErrorForCode(response.Groups[0].ErrorCode)
}

func offsetsAreFiles(t *testing.T, c *cluster) {
	m := newTeam(t, c, "files")
	for range 3 {
		m.send()
	}
	s, dir := newSpeaker(t, m.cl, "My_app-1.0", m.name), c.path("topics/files/groups/My_app-1.0")
	s.wantOffsets(2, "-1 -1")
	must(t, errors.Join(s.commit(1, 2, "note"), s.commit(2, 99, "")))
	s.wantOffsets(4, "-1 2note 99 -1")
	s.wantOffsets(0, "2note 99")
	lag := strings.Join(strings.Fields(c.Run(t, "topic", "lag", m.name)), " ")
	if want := "My_app-1.0 0 0 0 3 My_app-1.0 1 2 2 1 My_app-1.0 2 3 3 0"; !strings.Contains(lag, want) {
		t.Errorf("dcctl topic lag shows %q, want %q in it", lag, want)
	}
	listed, err := kmsg.NewPtrListGroupsRequest().RequestWith(soon(t), m.cl)
	must(t, err)
	if !slices.ContainsFunc(listed.Groups, func(g kmsg.ListGroupsResponseGroup) bool { return g.Group == s.group }) {
		t.Errorf("the groups are %+v", listed)
	}
	_, err = os.ReadFile(dir + "/next")
	s.want(err, syscall.EBUSY)

	must(t, os.WriteFile(dir+"/offset", []byte("1\n"), 0))
	s.wantOffsets(3, "1 1 1")
	must(t, syscall.Rmdir(dir))
	s.wantOffsets(3, "-1 -1 -1")
	s.wantState("Dead 0")
}

func oldGenerationsAreRefused(t *testing.T, c *cluster) {
	s := newSpeaker(t, c.client(t), "generations", "generations")
	must(t, createTopic(t, s.cl, s.topic, 1))
	must(t, s.join())
	must(t, s.commit(0, 1, ""))
	old := *s
	must(t, s.join())
	s.want(old.commit(0, 2, ""), kerr.IllegalGeneration)
	s.want(newSpeaker(t, s.cl, s.group, s.topic).commit(0, 3, ""), kerr.UnknownMemberID)
	s.wantOffsets(1, "1")
	s.wantState("Stable 1")
	s.want(s.delete(), kerr.NonEmptyGroup)

	must(t, s.leave())
	s.want(old.commit(0, 2, ""), kerr.UnknownMemberID)
	s.wantState("Empty 0")
	must(t, s.delete())
	s.want(s.delete(), kerr.GroupIDNotFound)
	s.wantOffsets(1, "-1")
}

func groupRefusals(t *testing.T, c *cluster) {
	m := newTeam(t, c, "refusals")
	m.send()
	s := newSpeaker(t, m.cl, "refusals", m.name)
	s.want(newSpeaker(t, m.cl, "a/b", m.name).join(), kerr.InvalidGroupID)
	s.want(s.commit(groupPartitions, 0, ""), kerr.UnknownTopicOrPartition)
	s.want(s.commit(0, 0, strings.Repeat("x", 4097)), kerr.OffsetMetadataTooLarge)
	found, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: "t", CoordinatorType: 1}).RequestWith(soon(t), m.cl)
	must(t, err)
	s.want(kerr.ErrorForCode(found.ErrorCode), kerr.TransactionalIDAuthorizationFailed)

	dir := c.path("topics/refusals/groups/refusals")
	must(t, os.Mkdir(dir, 0o755))
	take, err := os.Open(dir + "/take")
	must(t, err)
	defer take.Close()
	_, err = take.Read(make([]byte, 1024))
	must(t, err)
	s.want(s.join(), kerr.InconsistentGroupProtocol)
	s.want(s.commit(0, 1, ""), kerr.InconsistentGroupProtocol)
}

func usersKeepTheirGroups(t *testing.T, c *cluster) {
	login := func(name string, uid int) *kgo.Client {
		must(t, os.Mkdir(c.path("auth/users/"+name), 0o755))
		must(t, os.WriteFile(c.path("auth/users/"+name+"/ctl"), fmt.Appendf(nil, "uid %d\n", uid), 0))
		_, password, _ := strings.Cut(strings.TrimSpace(c.Run(t, "kafka", "key", name)), "KAFKA_PASSWORD=")
		return c.client(t, kgo.SASL(plain.Auth{User: name, Pass: password}.AsMechanism()))
	}
	ada := newSpeaker(t, login("ada", 4101), "billing", "shared")
	eve := newSpeaker(t, login("eve", 4102), "billing", "shared")
	must(t, createTopic(t, c.client(t), "shared", 1))
	must(t, os.Chmod(c.path("topics/shared"), 0o777))

	// A group of the same name in another topic is another group.
	other := newSpeaker(t, eve.cl, "billing", "eves")
	must(t, createTopic(t, eve.cl, "eves", 1))
	must(t, other.join())
	waitUntil(t, func() error { return ada.join() })
	must(t, ada.commit(0, 7, ""))
	ada.wantState("Stable 1")
	must(t, other.leave())
	must(t, other.delete())

	eve.want(eve.join(), kerr.GroupAuthorizationFailed)
	eve.want(eve.delete(), kerr.NonEmptyGroup)
	eve.member, eve.generation = ada.member, ada.generation
	eve.want(eve.commit(0, 8, ""), kerr.GroupAuthorizationFailed)
	eve.want(eve.leave(), kerr.GroupAuthorizationFailed)
	eve.wantState("Stable 1") // the mode is 755
	must(t, ada.commit(0, 9, ""))

	must(t, ada.leave())
	eve.want(eve.commit(0, 8, ""), kerr.GroupAuthorizationFailed)
	eve.want(eve.delete(), kerr.GroupAuthorizationFailed)
	ada.wantOffsets(1, "9")

	dir := c.path("topics/shared/groups/billing")
	must(t, os.Chmod(dir, 0o700))
	must(t, ada.join())
	_, err := eve.describe()
	eve.want(err, kerr.GroupAuthorizationFailed)
	_, err = fetchOffsets(soon(t), eve.cl, eve.group, eve.topic, 1)
	eve.want(err, kerr.GroupAuthorizationFailed)
	must(t, ada.leave())

	must(t, os.Chmod(dir, 0o777))
	must(t, eve.join())
	must(t, eve.commit(0, 10, ""))
}
