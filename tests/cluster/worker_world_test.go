package cluster

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/node"
	"missingos/srv/rpc"
)

// A workerWorld is a cluster in mode open. Node 1 is a full member, node 2 a worker with logins and a job, and node 3 a
// worker with neither.
type workerWorld struct {
	c *Cluster

	// Callers on node 2.
	daemon dc.Principal
	alice  dc.Principal // logged in
	admin  dc.Principal // root, logged in as an administrator
	job    dc.Principal // a task of alice's job worker-job
	bob    dc.Principal // a user who is not logged in there
	jobID  uint64
	epoch  uint64 // of node 2's lease on its tasks

	idle dc.Principal // the daemon of node 3

	signer  ssh.Signer // the key of all users
	conns   map[dc.NodeID]workerConns
	methods map[string]protoreflect.MethodDescriptor
	called  map[string]bool
	seq     uint64
}

// workerConns are a worker's connections to the member.
type workerConns struct{ grpc, small grpc.ClientConnInterface }

func newWorkerWorld(t *testing.T) *workerWorld {
	c := Start(t, 1, Configure(func(cfg *node.Config) {
		if filepath.Base(cfg.Dir) == "n1" {
			cfg.Shim = []string{"/bin/false"} // it runs no task, but has the member serve Attempts and Leases
		}
	}))
	w := &workerWorld{
		c: c, daemon: dc.System(dc.NodeID(c.AddWorker())), idle: dc.System(dc.NodeID(c.AddWorker())),
		methods: allMethods(), called: map[string]bool{},
	}
	w.conns = map[dc.NodeID]workerConns{2: w.connect(t, 2), 3: w.connect(t, 3)}
	w.conns[1] = w.conns[2] // for a worker that claims to be the member
	var err error
	if w.signer, err = ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))); err != nil {
		t.Fatal(err)
	}
	key := ssh.MarshalAuthorizedKey(w.signer.PublicKey())
	for name, uid := range map[string]int{"alice": 1001, "bob": 1002, "boss": 1003} {
		w.change(t, account.Change{Path: "users/" + name, Make: true})
		w.change(t, account.Change{Path: "users/" + name + "/ctl", Text: fmt.Appendf(nil, "uid %d", uid)})
		w.change(t, account.Change{Path: "users/" + name + "/ctl", Text: fmt.Appendf(nil, "gid %d", uid)})
		w.change(t, account.Change{Path: "users/" + name + "/keys", Text: key})
	}
	w.change(t, account.Change{Path: "groups/admin", Text: []byte("boss\n")})
	w.alice, w.admin = w.login(t, 2, "alice", 1001), w.login(t, 2, "boss", 0)
	w.bob = dc.Principal{UID: 1002, GID: 1002, Node: 2, Via: &dc.Delegation{Believed: true}}
	w.placeJob(t)
	return w
}

// noGRPC is under a Mux, so that a call which is not sent as a small one fails.
type noGRPC struct{ grpc.ClientConnInterface }

func (noGRPC) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return errors.New("this was not sent as a small call")
}

func (w *workerWorld) connect(t *testing.T, from uint64) workerConns {
	settings := w.c.identity(from).Client(1)
	small := rpc.NewMux(noGRPC{}, rpc.MuxConfig{TLS: settings, Dial: func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", w.c.nodes[0].address)
	}})
	t.Cleanup(small.Close)
	eventually(t, "a connection for small calls", func(ctx context.Context) error {
		header := &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(dc.NodeID(from)))}
		return errOf(dcpb.NewClockClient(small).Wall(ctx, &dcpb.ClockRequest{Header: header}))
	})
	return workerConns{w.c.dial(1, settings), small}
}

// on returns a context in which the member acts for the user or daemon p.
func (w *workerWorld) on(t *testing.T, p dc.Principal) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	t.Cleanup(cancel)
	return dc.WithPrincipal(ctx, dc.Principal{UID: p.UID, GID: p.GID, Node: 1})
}

// group finds a group by name.
func (w *workerWorld) group(t *testing.T, name string) dc.GroupID {
	t.Helper()
	g, err := w.c.Client(1).Group(name)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

// change changes /dc/auth.
func (w *workerWorld) change(t *testing.T, change account.Change) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience) // also used when the test's context has ended
	defer cancel()
	if err := authclient.New(w.c.Client(1)).Change(ctx, change); err != nil {
		t.Fatalf("change %s: %v", change.Path, err)
	}
}

// deny adds a line to the policy until the test ends, and waits until the member has it.
func (w *workerWorld) deny(t *testing.T, line string) {
	t.Helper()
	before, err := authclient.New(w.c.Client(1)).Read(w.on(t, w.daemon), "policy")
	if err != nil {
		t.Fatal(err)
	}
	w.setPolicy(t, string(before)+line+"\n")
	t.Cleanup(func() { w.setPolicy(t, string(before)) })
}

func (w *workerWorld) setPolicy(t *testing.T, text string) {
	t.Helper()
	w.change(t, account.Change{Path: "policy", Text: []byte(text)})
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := w.c.Node(1).Auth().Refresh(ctx); err != nil {
		t.Fatal(err)
	}
}

// statement returns a signed login of a user on a node.
func (w *workerWorld) statement(t *testing.T, n dc.NodeID, user string, uid uint32) (statement, signature []byte) {
	t.Helper()
	now := time.UnixMilli(w.c.Client(1).Clock())
	statement = account.Statement{
		Cluster: w.c.identity(1).Cluster, Node: n, LocalUID: uid, User: user, Issued: now, Expires: now.Add(time.Hour),
	}.Encode()
	signature, err := account.Sign(w.signer, statement)
	if err != nil {
		t.Fatal(err)
	}
	return statement, signature
}

// login logs a local uid in on node n, and returns its principal.
func (w *workerWorld) login(t *testing.T, n dc.NodeID, user string, uid uint32) dc.Principal {
	t.Helper()
	statement, signature := w.statement(t, n, user, uid)
	auth := authclient.New(w.c.Client(int(n)))
	if err := auth.Login(t.Context(), statement, signature); err != nil {
		t.Fatalf("log in as %s: %v", user, err)
	}
	standing, err := auth.Standing(t.Context(), n)
	i := slices.IndexFunc(standing.GetLogins(), func(l *dcpb.AuthLogin) bool { return l.LocalUid == uid })
	if i < 0 {
		t.Fatalf("the login of %s is not recorded: %v", user, err)
	}
	return rpc.PrincipalFrom(standing.Logins[i].Principal)
}

// placeJob plays the agent of node 2 until the test ends, and has a job of alice placed there.
func (w *workerWorld) placeJob(t *testing.T) {
	agent := client.NewJobs(w.c.Client(2))
	eventually(t, "the worker to register", func(ctx context.Context) (err error) {
		capacity := work.Amount{work.CPU: 64_000, work.Memory: 64_000, work.Disk: 64_000, work.Slots: 100}
		offer := &work.Node{Boot: "boot", Capacity: capacity.Slice(), Labels: map[string]string{"sandbox": "true"}}
		w.epoch, err = agent.Register(ctx, offer)
		return err
	})
	var syncing sync.WaitGroup
	t.Cleanup(syncing.Wait)
	syncing.Go(func() {
		for t.Context().Err() == nil {
			_, _ = agent.Sync(t.Context(), func() *work.Heartbeat { return &work.Heartbeat{Epoch: w.epoch} })
			time.Sleep(100 * time.Millisecond)
		}
	})
	w.job = w.submit(t, w.alice, "worker-job", "")
	w.jobID = w.job.Via.JobID
}

// submit has a job of one task placed on node 2, and returns the principal of that task. more is added to its spec.
func (w *workerWorld) submit(t *testing.T, owner dc.Principal, name, more string) (task dc.Principal) {
	t.Helper()
	jobs := client.NewJobs(w.c.Client(1))
	spec := "name: " + name + "\ncommand: [sleep, '1000']\nconstraints: [node == node2]\n" + more
	if _, err := jobs.Submit(w.on(t, owner), "", []byte(spec)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the job to be placed", func(ctx context.Context) error {
		req := &dcpb.JobsPlacedRequest{Header: &dcpb.Header{
			Group: uint64(w.group(t, "jobs")), Principal: rpc.PrincipalHeader(w.daemon),
		}, Nodes: []uint64{2}}
		reply, err := dcpb.NewJobsClient(w.conns[2].grpc).Placed(ctx, req)
		placed := reply.GetPlaced()
		i := slices.IndexFunc(placed, func(p *work.Placed) bool { return p.Name == name })
		if i < 0 {
			return fmt.Errorf("not yet: %v", err)
		}
		task = placed[i].Principal()
		return nil
	})
	return task
}
