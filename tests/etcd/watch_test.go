package etcd

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A rawWatch is a stream of watches without the client's bookkeeping.
type rawWatch struct {
	t *testing.T
	pb.Watch_WatchClient
}

func openRawWatch(ctx context.Context, t *testing.T, cl *clientv3.Client) rawWatch {
	t.Helper()
	stream, err := pb.NewWatchClient(cl.ActiveConnection()).Watch(ctx, grpc.MaxCallRecvMsgSize(16<<20))
	must(t, err)
	return rawWatch{t, stream}
}

func (w rawWatch) next() *pb.WatchResponse {
	w.t.Helper()
	r, err := w.Recv()
	must(w.t, err)
	return r
}

func (w rawWatch) create(r *pb.WatchCreateRequest) {
	w.t.Helper()
	must(w.t, w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
}

func (w rawWatch) requestProgress() {
	w.t.Helper()
	request := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
	must(w.t, w.Send(&pb.WatchRequest{RequestUnion: request}))
}

// want checks the next responses. Values are cut to three bytes.
func (w rawWatch) want(responses ...string) (last *pb.WatchResponse) {
	w.t.Helper()
	for _, want := range responses {
		last = w.next()
		got := strconv.FormatInt(last.WatchId, 10)
		for i, set := range []bool{last.Created, last.Canceled, last.Fragment} {
			if set {
				got += []string{" created", " canceled", " fragment"}[i]
			}
		}
		for _, e := range last.Events {
			if got += fmt.Sprintf(" %s %s=%.3s", e.Type, e.Kv.Key, e.Kv.Value); e.PrevKv != nil {
				got += fmt.Sprintf(" was %.3s", e.PrevKv.Value)
			}
		}
		if got = strings.TrimSpace(got + " " + last.CancelReason); got != want {
			w.t.Fatalf("got %q, want %q", got, want)
		}
	}
	return last
}

func watchOfPrefix(prefix string) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
}

// putAll writes pairs of a key and a value in one revision, which it returns.
func putAll(t *testing.T, cl *clientv3.Client, pairs ...string) int64 {
	t.Helper()
	var ops []clientv3.Op
	for i := 0; i < len(pairs); i += 2 {
		ops = append(ops, clientv3.OpPut(pairs[i], pairs[i+1]))
	}
	r, err := cl.Txn(soon(t)).Then(ops...).Commit()
	must(t, err)
	return r.Header.Revision
}

func watchRequests(t *testing.T, cl *clientv3.Client) {
	w := openRawWatch(soon(t), t, cl)
	first := putAll(t, cl, "w/a", "1", "w/b", "1")
	putAll(t, cl, "w/a", "2", "w0", "outside")
	all := watchOfPrefix("w/")
	all.StartRevision, all.PrevKv, all.WatchId = first, true, 1
	w.create(all)
	w.want("1 created", "1 PUT w/a=1 PUT w/b=1", "1 PUT w/a=2 was 1")
	w.create(all)
	w.want("-1 created canceled mvcc: duplicate watch ID provided on the WatchStream")
	w.create(&pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte("a")})
	w.want("-1 created canceled mvcc: watcher range is empty")

	noPuts := []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}
	w.create(&pb.WatchCreateRequest{Key: []byte("w/a"), Filters: noPuts})
	w.create(&pb.WatchCreateRequest{Key: []byte("w/quiet")})
	w.want("0 created", "2 created")
	putAll(t, cl, "w/a", "3")
	w.want("1 PUT w/a=3 was 2")
	cancel := &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: 1}}
	must(t, w.Send(&pb.WatchRequest{RequestUnion: cancel}))
	w.want("1 canceled")
	_, err := cl.Delete(soon(t), "w/", clientv3.WithPrefix())
	must(t, err)
	last := putAll(t, cl, "elsewhere", "")
	w.requestProgress()
	if r := w.want("0 DELETE w/a=", "-1"); r.Header.Revision < last {
		t.Errorf("the progress is at revision %d, before the put of %d", r.Header.Revision, last)
	}

	_, err = cl.Compact(soon(t), last)
	must(t, err)
	w.create(&pb.WatchCreateRequest{Key: []byte("elsewhere"), StartRevision: last - 1})
	if r := w.want("3 created", "3 canceled"); r.CompactRevision != last {
		t.Errorf("got the compact revision %d, want %d", r.CompactRevision, last)
	}
	w.create(&pb.WatchCreateRequest{Key: []byte("elsewhere"), StartRevision: last})
	w.create(&pb.WatchCreateRequest{Key: []byte("w/quiet"), ProgressNotify: true})
	must(t, w.CloseSend())
	w.want("4 created", "4 PUT elsewhere=", "5 created", "5")
}

func watchFragments(t *testing.T, cl *clientv3.Client) {
	putAll(t, cl, "f/a", strings.Repeat("a", 1<<20))
	putAll(t, cl, "f/b", strings.Repeat("b", 1<<20))
	whole, split, r := openRawWatch(soon(t), t, cl), openRawWatch(soon(t), t, cl), watchOfPrefix("f/")
	r.PrevKv = true
	whole.create(r)
	whole.want("0 created")
	r = watchOfPrefix("f/")
	r.PrevKv, r.Fragment = true, true
	split.create(r)
	split.want("0 created")
	_, err := cl.Delete(soon(t), "f/", clientv3.WithPrefix())
	must(t, err)
	whole.want("0 DELETE f/a= was aaa DELETE f/b= was bbb")
	split.want("0 fragment DELETE f/a= was aaa", "0 DELETE f/b= was bbb")
}

// slowWatcher writes more than the stream's queue and gRPC's windows hold, while two watches are not read.
func slowWatcher(t *testing.T, cl *clientv3.Client) {
	const puts = 100
	slow, fast := openRawWatch(soon(t), t, cl), openRawWatch(soon(t), t, cl)
	slow.create(watchOfPrefix("s/"))
	slow.create(&pb.WatchCreateRequest{Key: []byte("s/key")})
	slow.want("0 created", "1 created")
	fast.create(watchOfPrefix("s/"))
	fast.want("0 created")
	var revisions []int64
	for i := range puts {
		revisions = append(revisions, putAll(t, cl, "s/key", fmt.Sprintf("%03d%*s", i, 200<<10, "")))
		fast.want(fmt.Sprintf("0 PUT s/key=%03d", i))
	}
	slow.requestProgress()
	var seen [2]int
	for r := slow.next(); r.WatchId != -1; r = slow.next() {
		if got, want := r.Events[0].Kv.ModRevision, revisions[seen[r.WatchId]]; got != want {
			t.Fatalf("watch %d got revision %d, want %d", r.WatchId, got, want)
		}
		seen[r.WatchId]++
	}
	if seen != [2]int{puts, puts} {
		t.Errorf("the progress came after %v of %d events", seen, puts)
	}
}

func manyWatches(t *testing.T, cl *clientv3.Client) {
	const watches = 1000
	w := openRawWatch(soon(t), t, cl)
	for i := range watches {
		w.create(watchOfPrefix(fmt.Sprintf("m/%d/", i)))
		w.want(fmt.Sprint(i, " created"))
	}
	for i := 0; i < watches; i += 97 {
		putAll(t, cl, fmt.Sprintf("m/%d/k", i), "v")
		w.want(fmt.Sprintf("%d PUT m/%d/k=v", i, i))
	}
}

// watchWhileLeadersDie counts on versions: each put that was applied raises the key's by one.
func watchWhileLeadersDie(t *testing.T, c *cluster) {
	ctx, stop := context.WithTimeout(t.Context(), 3*timeout)
	cl := connect(t, c.endpoints...)
	events := cl.Watch(ctx, "counter", clientv3.WithRev(putAll(t, cl, "counter", "")))
	lease, err := cl.Grant(ctx, 600)
	must(t, err)
	stopped := make(chan struct{})
	defer func() { stop(); <-stopped }()
	go func() {
		defer close(stopped)
		for ctx.Err() == nil {
			_, _ = cl.Put(ctx, "counter", "", clientv3.WithLease(lease.ID)) // the versions tell what was applied
		}
	}()
	var version int64
	awaitMore := func() {
		now, err := cl.Get(ctx, "counter")
		for ; err != nil && ctx.Err() == nil; now, err = cl.Get(ctx, "counter") {
			t.Log(err)
		}
		must(t, err)
		for version < now.Kvs[0].Version+20 {
			r, open := <-events
			if must(t, r.Err()); !open {
				t.Fatalf("the watch has ended at version %d\n%s", version, c.Logs())
			}
			for _, e := range r.Events {
				if version++; e.Type != mvccpb.Event_PUT || e.Kv.Version != version {
					t.Fatalf("got %v, want version %d", e, version)
				}
			}
		}
	}
	for _, node := range []string{"1", "2", "3"} {
		for ctx.Err() == nil { // a node that has just started may not be ready to lead
			if _, err := c.Dcctl("group", "move", "lock", "--leader", "n"+node); err == nil {
				break
			}
		}
		awaitMore()
		c.Run(t, "local", "kill", node)
		awaitMore()
		c.Run(t, "local", "start", node)
		for c.endpoints = nil; len(c.endpoints) < 3 && ctx.Err() == nil; { // the node may have another port now
			var listening struct{ Endpoints []string }
			out, _ := c.Dcctl("etcd", "status", "--json")
			if json.Unmarshal([]byte(out), &listening) == nil {
				c.endpoints = listening.Endpoints
			}
		}
		cl.SetEndpoints(c.endpoints...)
	}
}

// watchUnderPolicy has the listeners take their callers for another user while it runs.
func watchUnderPolicy(t *testing.T, c *cluster) {
	write := func(name, text string) { must(t, os.WriteFile(c.path(name), []byte(text), 0o644)) }
	must(t, os.Mkdir(c.path("auth/users/ada"), 0o755))
	write("auth/users/ada/ctl", "uid 4321\n")
	must(t, os.Chmod(c.path("lock/etcd"), 0o755))
	write("auth/policy", "deny user:ada read /dc/lock/etcd/p-secret\n")
	c.endpoints = c.Listen(t, "etcd", "--no-tls", "--anonymous", "ada")
	defer func() { c.endpoints = c.Listen(t, "etcd", "--no-tls", "--anonymous", "root") }()

	ctx, cl := soon(t), connect(t, c.endpoints[0])
	for refused := false; !refused; { // until the listener has the new user, and the leader the rule
		w := openRawWatch(ctx, t, cl)
		w.create(&pb.WatchCreateRequest{Key: []byte("p-secret")})
		r, _ := w.Recv()
		refused = strings.Contains(r.GetCancelReason(), "permission denied")
	}
	w := openRawWatch(ctx, t, cl)
	w.create(watchOfPrefix("p-"))
	w.want("0 created")
	write("lock/etcd/p-secret", "no")
	write("lock/etcd/p-open", "yes")
	if key := w.next().Events[0].Kv.Key; string(key) != "p-open" {
		t.Errorf("got an event of %s", key)
	}
	write("auth/policy", "deny user:ada read /dc/lock/etcd\n")
	var err error
	for err == nil {
		_, err = w.Recv()
	}
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("the stream has ended with %v", err)
	}
}
