package etcd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/testing/protocmp"

	"missingos/tests/internal/evidence"
	"missingos/tests/need"
)

// startReference starts a real etcd. It listens on Unix sockets in its directory, whose names must look like addresses.
func startReference(t *testing.T) *clientv3.Client {
	need.Program(t, "etcd")
	dir, err := os.MkdirTemp("", "dc-etcd-") // t.TempDir is too long for a socket
	must(t, err)
	const client, peer = "unix://localhost:1", "unix://localhost:2"
	cmd := exec.Command("etcd", "--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer,
		"--enable-grpc-gateway=false")
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() {
		must(t, cmd.Process.Kill())
		_ = cmd.Wait() // it was killed
		must(t, os.RemoveAll(dir))
	})
	return connect(t, "unix://"+dir+"/localhost:1")
}

// A comparison sends each request to a real etcd and to a cluster, whose revisions begin elsewhere and may have gaps.
// Requests are made, and responses compared, with those of etcd.
type comparison struct {
	*rand.Rand
	t          *testing.T
	real, ours *grpc.ClientConn
	revisions  []int64 // ours for each of etcd's, which count from 1
	floor      int64
}

func (c *comparison) present() int64 { return int64(len(c.revisions)) }

func (c *comparison) toOurs(revision int64) int64 {
	if revision > c.present() {
		return revision + 1e9
	}
	return c.revisions[revision-1]
}

// toReal returns a negative number for a revision that etcd has no change for, unless that is in a header.
func (c *comparison) toReal(revision int64, header bool) int64 {
	switch at, found := slices.BinarySearch(c.revisions, revision); {
	case found:
		return int64(at) + 1
	case header:
		return int64(at)
	}
	return -revision
}

// translate changes the revisions in a message, and removes from headers what names the server.
func translate(m protoreflect.Message, change func(revision int64, header bool) int64) {
	header, isHeader := m.Interface().(*pb.ResponseHeader)
	if isHeader {
		header.ClusterId, header.MemberId, header.RaftTerm = 0, 0, 0
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case strings.HasSuffix(string(f.Name()), "revision") && v.Int() > 0:
			m.Set(f, protoreflect.ValueOfInt64(change(v.Int(), isHeader)))
		case f.Message() != nil && f.IsList():
			for i := range v.List().Len() {
				translate(v.List().Get(i).Message(), change)
			}
		case f.Message() != nil:
			translate(v.Message(), change)
		}
		return true
	})
}

type response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// call compares the outcomes of a request, and tells whether it has succeeded. want is an empty response.
func (c *comparison) call(method string, request proto.Message, want response) bool {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	translated, got := proto.Clone(request), proto.CloneOf(want)
	translate(translated.ProtoReflect(), func(revision int64, _ bool) int64 { return c.toOurs(revision) })
	wantErr := c.real.Invoke(ctx, method, request, want, grpc.WaitForReady(true))
	gotErr := c.ours.Invoke(ctx, method, translated, got, grpc.WaitForReady(true))
	// Of a request with two faults, etcd may report the other one.
	put, _ := request.(*pb.PutRequest)
	either := (method == pb.KV_Txn_FullMethodName || put.GetIgnoreValue() && put.GetLease() != 0) &&
		isAny(wantErr, rpctypes.ErrGRPCLeaseNotFound, rpctypes.ErrGRPCKeyNotFound) &&
		isAny(gotErr, rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCFutureRev)
	if !errors.Is(gotErr, wantErr) && !either {
		c.t.Fatalf("%s %v at revision %d: got %v, want %v", method, request, c.present(), gotErr, wantErr)
	}
	if want.GetHeader().GetRevision() > c.present() {
		c.revisions = append(c.revisions, got.GetHeader().GetRevision())
	}
	c.compare(fmt.Sprint(method, " ", request), got, want)
	return wantErr == nil
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

func (c *comparison) compare(what string, got, want proto.Message) {
	translate(got.ProtoReflect(), c.toReal)
	translate(want.ProtoReflect(), func(revision int64, _ bool) int64 { return revision })
	sorted := protocmp.SortRepeatedFields(&pb.LeaseTimeToLiveResponse{}, "keys")
	remaining := protocmp.IgnoreFields(&pb.LeaseTimeToLiveResponse{}, "TTL")
	if diff := cmp.Diff(got, want, protocmp.Transform(), sorted, remaining); diff != "" {
		c.t.Fatalf("%s at revision %d (-ours +etcd):\n%s", what, c.present(), diff)
	}
}

func (c *comparison) oneIn(n int) bool { return c.IntN(n) == 0 }

func pick[T any](c *comparison, from ...T) T { return from[c.IntN(len(from))] }

func (c *comparison) key() []byte {
	return []byte(pick(c, "a", "a/", "a/b", "a%2Fb", "a\x00", "a0", "b", ".", ".dc", "/", "\xff\xfe"))
}

func (c *comparison) end() []byte { return pick(c, nil, nil, []byte{0}, c.key()) }

func (c *comparison) lease() int64 { return pick[int64](c, 0, 0, 0, 1, 2, 3) }

// revision is mostly 0 or recent, and sometimes compacted or still to come.
func (c *comparison) revision() int64 {
	return pick(c, 0, 0, 0, max(1, c.present()-c.Int64N(20)), max(1, c.floor-1+c.Int64N(3)), c.present()+5)
}

func (c *comparison) rangeRequest() *pb.RangeRequest {
	r := &pb.RangeRequest{
		Key: c.key(), RangeEnd: c.end(), Limit: c.Int64N(4), Revision: c.revision(),
		KeysOnly: c.oneIn(4), CountOnly: c.oneIn(8), SortOrder: pb.RangeRequest_SortOrder(c.IntN(3)),
	}
	if c.oneIn(3) { // etcd's sort is not stable, and keys that one transaction has written would tie
		*pick(c, &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision) = c.revision()
	} else if c.oneIn(2) && !r.KeysOnly {
		r.SortTarget = pb.RangeRequest_VALUE
	}
	return r
}

func (c *comparison) putRequest() *pb.PutRequest {
	r := &pb.PutRequest{Key: c.key(), PrevKv: c.oneIn(2), IgnoreValue: c.oneIn(10), IgnoreLease: c.oneIn(10)}
	if !r.IgnoreValue {
		r.Value = fmt.Append(nil, c.Uint64())
	}
	if !r.IgnoreLease {
		r.Lease = c.lease()
	}
	return r
}

func (c *comparison) deleteRequest() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: c.key(), RangeEnd: pick(c, nil, c.end()), PrevKv: c.oneIn(2)}
}

func (c *comparison) condition() *pb.Compare {
	r := &pb.Compare{Key: c.key(), RangeEnd: pick(c, nil, c.end()), Result: pb.Compare_CompareResult(c.IntN(4))}
	switch r.Target = pb.Compare_CompareTarget(c.IntN(5)); r.Target {
	case pb.Compare_VERSION:
		r.TargetUnion = &pb.Compare_Version{Version: c.Int64N(4)}
	case pb.Compare_CREATE:
		r.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: c.revision()}
	case pb.Compare_MOD:
		r.TargetUnion = &pb.Compare_ModRevision{ModRevision: c.revision()}
	case pb.Compare_VALUE:
		r.TargetUnion = &pb.Compare_Value{Value: []byte("3")}
	case pb.Compare_LEASE:
		r.TargetUnion = &pb.Compare_Lease{Lease: c.lease()}
	}
	return r
}

func (c *comparison) txnRequest(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range c.IntN(3) {
		r.Compare = append(r.Compare, c.condition())
	}
	for range c.IntN(7) {
		op := &pb.RequestOp{}
		switch kind := c.IntN(7); {
		case kind < 3:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: c.putRequest()}
		case kind == 3:
			// Without an end, a deletion passes the check for duplicate keys. A put that keeps the lease or value of a
			// deleted key could then follow it, and etcd looks for that fault only before the transaction.
			d := c.deleteRequest()
			if string(d.RangeEnd) == "\x00" {
				d.RangeEnd = []byte("\xff\xff")
			}
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: d}
		case kind == 4 && depth < 2:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: c.txnRequest(depth + 1)}
		default:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: c.rangeRequest()}
		}
		branch := pick(c, &r.Success, &r.Failure)
		*branch = append(*branch, op)
	}
	return r
}

func (c *comparison) step() {
	switch id, kind := 1+c.Int64N(3), c.IntN(100); {
	case kind < 25:
		c.call(pb.KV_Put_FullMethodName, c.putRequest(), &pb.PutResponse{})
	case kind < 50:
		c.call(pb.KV_Range_FullMethodName, c.rangeRequest(), &pb.RangeResponse{})
	case kind < 55:
		c.call(pb.KV_DeleteRange_FullMethodName, c.deleteRequest(), &pb.DeleteRangeResponse{})
	case kind < 88:
		c.call(pb.KV_Txn_FullMethodName, c.txnRequest(0), &pb.TxnResponse{})
	case kind < 93:
		c.call(pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: id, TTL: 3600}, &pb.LeaseGrantResponse{})
	case kind < 95:
		c.call(pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: id}, &pb.LeaseRevokeResponse{})
	case kind < 98:
		c.call(pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true},
			&pb.LeaseTimeToLiveResponse{})
	default:
		c.compareEvents()
		r := &pb.CompactionRequest{Revision: max(2, c.revision())}
		if c.call(pb.KV_Compact_FullMethodName, r, &pb.CompactionResponse{}) {
			c.floor = r.Revision
		}
	}
}

// compareEvents watches all keys from the floor to the present.
func (c *comparison) compareEvents() {
	from := max(c.floor, 1) + 1
	if from > c.present() {
		return
	}
	events := func(cc *grpc.ClientConn, from, last int64) *pb.WatchResponse {
		ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
		defer cancel()
		stream, err := pb.NewWatchClient(cc).Watch(ctx)
		must(c.t, err)
		must(c.t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
			CreateRequest: &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: from, PrevKv: true},
		}}))
		all := &pb.WatchResponse{}
		for len(all.Events) == 0 || all.Events[len(all.Events)-1].Kv.ModRevision < last {
			r, err := stream.Recv()
			if must(c.t, err); r.Canceled {
				c.t.Fatalf("the watch from %d is cancelled: %v", from, r)
			}
			all.Events = append(all.Events, r.Events...)
		}
		return all
	}
	ours := events(c.ours, c.toOurs(from), c.toOurs(c.present()))
	c.translateUndonePuts(ours.Events)
	c.compare(fmt.Sprint("the events from ", from), ours, events(c.real, from, c.present()))
}

// translateUndonePuts checks and removes a difference that the manual names. If a transaction puts a key and then
// deletes it, our deletion has that put as the previous value, and etcd's has the value before the transaction.
func (c *comparison) translateUndonePuts(events []*mvccpb.Event) {
	type change struct {
		key      string
		revision int64
	}
	puts := map[change]*mvccpb.Event{}
	for _, e := range events {
		at := change{string(e.Kv.Key), e.Kv.ModRevision}
		if e.Type == mvccpb.Event_PUT {
			puts[at] = e
		} else if put := puts[at]; put != nil {
			if !proto.Equal(e.PrevKv, put.Kv) {
				c.t.Fatalf("the deletion %v follows the put %v", e, put)
			}
			e.PrevKv = proto.CloneOf(put.PrevKv)
		}
	}
}

// undoPuts puts and deletes a key in one transaction, in both ways that etcd allows. Random ones seldom do.
func (c *comparison) undoPuts() {
	put := &pb.PutRequest{Key: []byte("a"), Value: []byte("undone")}
	putOp := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	deleteOp := func(end ...byte) *pb.RequestOp {
		d := &pb.DeleteRangeRequest{Key: put.Key, RangeEnd: end}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: d}}
	}
	nested := func(op *pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{op}}}}
	}
	for _, ops := range [][]*pb.RequestOp{{putOp, deleteOp(0)}, {nested(putOp), nested(deleteOp())}} {
		c.call(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: put.Key, Value: []byte("before")}, &pb.PutResponse{})
		for range 2 { // the key exists only before the first
			if !c.call(pb.KV_Txn_FullMethodName, &pb.TxnRequest{Success: ops}, &pb.TxnResponse{}) {
				c.t.Fatalf("%v is refused", ops)
			}
		}
	}
}

func TestRandomHistoriesGiveEtcdsAnswers(t *testing.T) {
	seed, steps := uint64(1), 4000
	if os.Getenv("DC_LONG") != "" {
		seed, steps = rand.Uint64(), 50_000
	}
	t.Log("seed", seed)
	evidence.Seed(t, fmt.Sprint(seed))
	reference, ours := startReference(t), connect(t, start(t).endpoints...)
	c := &comparison{
		Rand: rand.New(rand.NewPCG(seed, 0)), t: t, real: reference.ActiveConnection(), ours: ours.ActiveConnection(),
	}
	c.call(pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("a")}, &pb.RangeResponse{})
	for range steps {
		c.step()
	}
	c.undoPuts()
	if c.compareEvents(); c.present() < int64(steps)/4 || c.floor == 0 {
		t.Errorf("only %d revisions were made, and the floor is %d", c.present(), c.floor)
	}
}
