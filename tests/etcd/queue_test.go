package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// The messages of Lock and Election are built by the numbers of their fields, so that the real etcd judges ours.

func textField(n protowire.Number, v string) string {
	return string(protowire.AppendString(protowire.AppendTag(nil, n, protowire.BytesType), v))
}

func entry(name string, lease uint64) string {
	return textField(1, name) + string(protowire.AppendVarint(protowire.AppendTag(nil, 2, protowire.VarintType), lease))
}

func message(fields string) proto.Message {
	m := &emptypb.Empty{}
	m.ProtoReflect().SetUnknown([]byte(fields))
	return m
}

// A queueAnswer is the second field of a response, which follows its header, or an error.
type queueAnswer struct {
	field string
	err   error
}

// A queueUser keeps a transcript of its calls to one server.
type queueUser struct {
	*clientv3.Client
	t     *testing.T
	ctx   context.Context
	ours  bool
	lines []string
}

func (u *queueUser) note(a queueAnswer) {
	u.lines = append(u.lines, a.field+" "+status.Convert(a.err).Message())
}

func (u *queueUser) call(ctx context.Context, method, fields string) queueAnswer {
	service, _, _ := strings.Cut(strings.ToLower(method), "/")
	out := &emptypb.Empty{}
	err := u.ActiveConnection().Invoke(ctx, "/v3"+service+"pb."+method, message(fields), out, grpc.WaitForReady(true))
	return queueAnswer{secondField(out), err}
}

func secondField(m proto.Message) string {
	b := m.ProtoReflect().GetUnknown()
	_, _, header := protowire.ConsumeField(b)
	if header < 0 || header == len(b) {
		return ""
	}
	field, _ := protowire.ConsumeString(b[header+1:])
	return field
}

// queue begins a call, and returns when that has made its key.
func (u *queueUser) queue(ctx context.Context, method, fields string) <-chan queueAnswer {
	answer := make(chan queueAnswer, 1)
	u.awaitChange(func() { go func() { answer <- u.call(ctx, method, fields) }() })
	return answer
}

func (u *queueUser) awaitChange(cause func()) {
	events := u.Watch(u.ctx, "q", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-events
	cause()
	for _, e := range (<-events).Events[:1] {
		u.note(queueAnswer{field: fmt.Sprintf("%v %s=%s %d", e.Type, e.Kv.Key, e.Kv.Value, e.Kv.Lease)})
	}
}

func (u *queueUser) revoke(lease clientv3.LeaseID) {
	_, err := u.Revoke(u.ctx, lease)
	must(u.t, err)
}

func (u *queueUser) locks() {
	ctx := u.ctx
	u.note(u.call(ctx, "Lock/Lock", entry("ql", 99)))
	u.note(u.call(ctx, "Lock/Lock", entry("ql", 10)))
	u.note(u.call(ctx, "Lock/Lock", entry("ql", 10)))
	own := concurrency.NewMutex(newSession(u.t, u.Client, 600), "ql")
	if err := own.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		u.t.Errorf("the client's own lock gets %v", err)
	}
	expired := u.queue(ctx, "Lock/Lock", entry("ql", 11))
	impatient, leave := context.WithCancel(ctx)
	u.queue(impatient, "Lock/Lock", entry("ql", 12))
	second := u.queue(ctx, "Lock/Lock", entry("ql", 13))
	third := u.queue(ctx, "Lock/Lock", entry("ql", 14))
	u.awaitChange(leave)
	if u.revoke(11); len(second) > 0 {
		u.t.Error("the lock has two holders")
	}
	u.note(u.call(ctx, "Lock/Unlock", textField(1, "ql/a")))
	if a := <-expired; u.ours && !strings.Contains(fmt.Sprint(a.err), "session is expired") { // etcd 3.4 grants it
		u.t.Errorf("a waiter whose lease has ended gets %v", a)
	}
	if u.note(<-second); len(third) > 0 {
		u.t.Error("the lock has two holders")
	}
	u.revoke(13)
	u.note(<-third)
	u.note(queueAnswer{err: u.call(ctx, "Lock/Lock", entry("qm", 0)).err})
}

func (u *queueUser) elections() {
	ctx, name := u.ctx, textField(1, "qe")
	noteLeader := func(a queueAnswer) {
		kv := &mvccpb.KeyValue{}
		must(u.t, proto.Unmarshal([]byte(a.field), kv))
		u.note(queueAnswer{fmt.Sprintf("%s=%s %d %d", kv.Key, kv.Value, kv.Version, kv.Lease), a.err})
	}
	stream, err := u.ActiveConnection().NewStream(ctx,
		&grpc.StreamDesc{ServerStreams: true}, "/v3electionpb.Election/Observe")
	must(u.t, err)
	must(u.t, stream.SendMsg(message(name)))
	observe := func() {
		out := &emptypb.Empty{}
		must(u.t, stream.RecvMsg(out))
		noteLeader(queueAnswer{field: secondField(out)})
		noteLeader(u.call(ctx, "Election/Leader", name))
	}
	noteLeader(u.call(ctx, "Election/Leader", name))
	first := textField(1, u.call(ctx, "Election/Campaign", entry("qe", 10)+textField(3, "one")).field)
	observe()
	second := u.queue(ctx, "Election/Campaign", entry("qe", 12)+textField(3, "two"))
	u.note(u.call(ctx, "Election/Proclaim", first+textField(2, "uno")))
	observe()
	u.note(u.call(ctx, "Election/Resign", first))
	place := <-second
	u.note(queueAnswer{place.field[:len(name+textField(2, "qe/c"))+1] + place.field[len(place.field)-2:], place.err})
	observe()
	must(u.t, u.call(ctx, "Election/Campaign", entry("qe", 12)+textField(3, "due")).err)
	observe()
	u.note(u.call(ctx, "Election/Proclaim", first))
	u.note(u.call(ctx, "Election/Resign", first))
	u.note(u.call(ctx, "Election/Resign", ""))
}

func queuesAnswerAsEtcds(t *testing.T, ours *clientv3.Client) {
	transcript := func(cl *clientv3.Client) []string {
		u := &queueUser{Client: cl, t: t, ctx: soon(t), ours: cl == ours}
		for id := int64(10); id <= 14; id++ {
			_, err := clientv3.RetryLeaseClient(cl).LeaseGrant(u.ctx,
				&pb.LeaseGrantRequest{ID: id, TTL: 600}, grpc.WaitForReady(true))
			must(t, err)
		}
		u.locks()
		u.elections()
		return u.lines
	}
	if diff := cmp.Diff(transcript(ours), transcript(startReference(t))); diff != "" {
		t.Errorf("-ours +etcd:\n%s", diff)
	}
}
