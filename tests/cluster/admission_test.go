package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/consensus/transport"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

// A raftCaller calls one replica's Raft service in the name of a node.
type raftCaller struct {
	transport.RaftClient
	from, group uint64
	term        uint64 // the replica's
	incarnation uint64 // the same
}

// errIgnored stands for the refusal of one group in a call that carries several.
var errIgnored = errors.New("the group did not answer")

// raftCalls has a harmless request for each method of the Raft service. TimeoutNow is last: it starts an election.
var raftCalls = []struct {
	method  string
	anyNode bool // may make the call
	call    func(context.Context, raftCaller) error
}{
	{"Append", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Append(ctx, &transport.AppendRequest{
			From: c.from, Group: c.group, PrevIndex: 1, PrevTerm: 1, Incarnation: c.incarnation,
		}))
	}},
	{"Beat", false, func(ctx context.Context, c raftCaller) error {
		r, err := c.Beat(ctx, &transport.BeatRequest{
			From: c.from, Groups: []uint64{c.group}, Terms: []uint64{1}, Incarnations: []uint64{c.incarnation},
		})
		if err == nil && !r.Slots[0].Answered {
			return errIgnored
		}
		return err
	}},
	{"Vote", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Vote(ctx, &transport.VoteRequest{
			From: c.from, Group: c.group, Term: 1, Incarnation: c.incarnation,
		}))
	}},
	{"InstallSnapshot", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.InstallSnapshot(ctx, // without a manifest, which must not end the node
			&transport.InstallSnapshotRequest{
				From: c.from, Group: c.group, Term: 1, LastIndex: 1, LastTerm: 1, Incarnation: c.incarnation,
			}))
	}},
	{"Confirm", false, func(ctx context.Context, c raftCaller) error {
		r, err := c.Confirm(ctx, &transport.ConfirmRequest{
			From: c.from, Groups: []uint64{c.group}, Terms: []uint64{c.term}, Incarnations: []uint64{c.incarnation},
		})
		if err == nil && !r.Same[0] {
			return errIgnored
		}
		return err
	}},
	{"Progress", false, func(ctx context.Context, c raftCaller) error { return errOf(c.progress(ctx)) }},
	{"Progress", true, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Progress(ctx, &transport.ProgressRequest{From: c.from, Group: c.group, IncarnationOnly: true}))
	}},
	{"Pull", false, func(ctx context.Context, c raftCaller) error {
		s, err := c.Pull(ctx, &transport.PullRequest{From: c.from, Group: c.group})
		if err != nil {
			return err
		}
		return errOf(s.Recv())
	}},
	{"Hold", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Hold(ctx, &transport.HoldRequest{From: c.from, Group: c.group}))
	}},
	{"Digest", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Digest(ctx, &transport.DigestRequest{From: c.from, Group: c.group, Index: 1}))
	}},
	{"Compare", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Compare(ctx, &transport.CompareRequest{From: c.from, Group: c.group, MarkOnly: true}))
	}},
	{"Compare", true, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Compare(ctx, &transport.CompareRequest{From: c.from, Group: c.group}))
	}},
	{"Rebuild", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.Rebuild(ctx, &transport.RebuildRequest{From: c.from, Group: c.group}))
	}},
	{"TimeoutNow", false, func(ctx context.Context, c raftCaller) error {
		return errOf(c.TimeoutNow(ctx, &transport.TimeoutNowRequest{From: c.from, Group: c.group}))
	}},
}

func errOf[T any](_ T, err error) error { return err }

func (c raftCaller) progress(ctx context.Context) (*transport.ProgressReply, error) {
	return c.Progress(ctx, &transport.ProgressRequest{From: c.from, Group: c.group})
}

func denied(err error, says string) bool {
	return errors.Is(rpc.FromStatus(err), dc.Denied) && strings.Contains(err.Error(), says)
}

func refusedAsNoMember(err error) bool {
	return errors.Is(err, errIgnored) || denied(err, "as a member of the group")
}

func (c *Cluster) identity(i uint64) *pki.Identity {
	c.t.Helper()
	id, err := pki.LoadIdentity(c.nodes[i-1].dir)
	if err != nil {
		c.t.Fatal(err)
	}
	return id
}

// dial gives a gRPC connection to node i, which is closed with the test.
func (c *Cluster) dial(i uint64, settings *tls.Config) *grpc.ClientConn {
	c.t.Helper()
	cc, err := grpc.NewClient("passthrough:///"+c.nodes[i-1].address,
		grpc.WithTransportCredentials(credentials.NewTLS(settings)),
		grpc.WithContextDialer(func(_ context.Context, at string) (net.Conn, error) { return c.net.Dial("tcp", at) }))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = cc.Close() })
	return cc
}

// raftCaller calls node to with the certificate of node from.
func (c *Cluster) raftCaller(from, to, group uint64) raftCaller {
	cc := c.dial(to, c.identity(from).Client(dc.NodeID(to)))
	return raftCaller{RaftClient: transport.NewRaftClient(cc), from: from, group: group}
}

// eventually polls until check returns nil. Unlike Wait, it needs no leader of meta.
func eventually(t *testing.T, what string, check func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := check(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s: %v", patience, what, err)
		}
	}
}

// moveMeta adds a fourth node and moves node 1's replica of meta to it, which pins meta to nodes 2, 3 and 4.
func (c *Cluster) moveMeta(t *testing.T) {
	t.Helper()
	c.moveMetaWhile(t, func(*dcpb.MetaStatusReply) {})
}

// moveMetaWhile is moveMeta with a function to call at each look at the status.
func (c *Cluster) moveMetaWhile(t *testing.T, each func(*dcpb.MetaStatusReply)) {
	t.Helper()
	move := func(from, to string) error {
		return c.Meta(2).MoveGroup(t.Context(), client.GroupMove{Group: "meta", From: from, To: to})
	}
	c.Add()
	c.Wait("meta to be pinned to nodes 2, 3 and 4", func(st *dcpb.MetaStatusReply) string {
		each(st)
		g := st.Groups[0]
		var on []uint64
		for _, r := range g.Replicas {
			on = append(on, r.Node)
		}
		slices.Sort(on)
		switch {
		case g.Leader == 0 || g.Change != "" || len(on) != 3:
			return fmt.Sprint(g)
		case on[0] == 1: // the balancer may have been first, so the free node need not be the new one
			return fmt.Sprint(g, move("node1", fmt.Sprint("node", 10-on[0]-on[1]-on[2])))
		case !g.Pinned:
			return fmt.Sprint(g, move("node4", "node1"))
		}
		return ""
	})
}

// heartbeatsOf gives a function that tells meta's leader that a stopped node is up, with current replicas.
func (c *Cluster) heartbeatsOf(t *testing.T, n uint64) func(*dcpb.MetaStatusReply) {
	leaders := map[uint64]dcpb.MetaClient{}
	return func(st *dcpb.MetaStatusReply) {
		to := st.Groups[0].Leader
		if to == 0 {
			return
		}
		if leaders[to] == nil {
			leaders[to] = dcpb.NewMetaClient(c.dial(to, c.identity(n).Client(dc.NodeID(to))))
		}
		header := &dcpb.Header{Group: uint64(dc.MetaGroup), Principal: rpc.PrincipalHeader(dc.System(dc.NodeID(n)))}
		req := &dcpb.MetaHeartbeatRequest{Header: header}
		for _, g := range st.Groups {
			req.Replicas = append(req.Replicas, &dcpb.MetaReplicaState{Group: g.Id, Applied: g.Commit})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, _ = leaders[to].Heartbeat(ctx, req) // the next look tries again
	}
}

func TestEveryRaftMethodHasARow(t *testing.T) {
	rows := map[string]bool{}
	for _, row := range raftCalls {
		rows[row.method] = true
	}
	methods := transport.File_raft_proto.Services().ByName("Raft").Methods()
	for i := range methods.Len() {
		if name := string(methods.Get(i).Name()); !rows[name] {
			t.Errorf("raftCalls has no row for %s: decide who may call it", name)
		}
	}
}

func TestOnlyMembersSpeakRaft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.moveMeta(t)
		leader := uint64(c.leaderOf(t, "meta"))
		followers := slices.DeleteFunc([]uint64{2, 3, 4}, func(n uint64) bool { return n == leader })
		const meta = uint64(dc.MetaGroup)
		former := c.raftCaller(2, 1, meta)
		eventually(t, "node 1 to destroy its replica", func(ctx context.Context) error {
			if _, err := former.progress(ctx); !errors.Is(rpc.FromStatus(err), dc.NotFound) {
				return fmt.Errorf("progress: %v", err)
			}
			return nil
		})
		for _, to := range []uint64{leader, followers[0]} {
			member, other := c.raftCaller(followers[1], to, meta), c.raftCaller(1, to, meta)
			eventually(t, "the replica to know its members", func(ctx context.Context) error {
				if _, err := other.progress(ctx); !refusedAsNoMember(err) {
					return fmt.Errorf("progress: %v", err)
				}
				p, err := member.progress(ctx)
				other.term, other.incarnation = p.GetTerm(), p.GetIncarnation()
				return err
			})
			forger, stranger := other, member
			forger.from = member.from
			stranger.RaftClient = transport.NewRaftClient(c.dial(to, pki.Pinned(c.identity(to).Fingerprint())))
			for _, row := range raftCalls {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				if err := row.call(ctx, other); refusedAsNoMember(err) == row.anyNode {
					t.Errorf("%s at node %d from a node that is no member: %v", row.method, to, err)
				}
				if err := row.call(ctx, forger); !denied(err, "another node sent it") {
					t.Errorf("%s at node %d in a member's name: %v", row.method, to, err)
				}
				if err := row.call(ctx, stranger); !denied(err, "no node certificate") {
					t.Errorf("%s at node %d without a certificate: %v", row.method, to, err)
				}
				cancel()
			}
		}
		member := c.raftCaller(followers[1], followers[0], meta)
		for _, row := range raftCalls {
			eventually(t, row.method+" of a member to be admitted", func(ctx context.Context) error {
				p, err := member.progress(ctx)
				if err != nil {
					return err
				}
				member.term, member.incarnation = p.Term, p.Incarnation
				if err := row.call(ctx, member); refusedAsNoMember(err) {
					return err
				}
				return nil // the replica may object to the request itself
			})
		}
	})
}

// After a restart of the whole cluster, neither the log nor the map of node 3 names the only node that can lead.
func TestMetaElectsANodeThatAStaleReplicaDoesNotKnow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.Stop(3)
		c.moveMetaWhile(t, c.heartbeatsOf(t, 3)) // a group does not move while a replica counts as down
		c.put(t, 4, "before")                    // with node 3 down, this needs node 4
		for i := 1; i <= c.Len(); i++ {
			c.Kill(i)
		}
		c.Restart(3)
		c.Restart(4)
		c.Wait("a leader of meta", func(*dcpb.MetaStatusReply) string { return "" })
		c.put(t, 4, "after")
		c.has(t, 3, "before")
	})
}

func TestAConnectionWithoutACertificateCanOnlyJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		id := c.identity(1)
		stranger, member := c.dial(1, pki.Pinned(id.Fingerprint())), c.dial(1, id.Client(1))

		header := &dcpb.Header{Group: uint64(dc.MetaGroup), Principal: rpc.PrincipalHeader(dc.System(1))}
		watch, err := dcpb.NewMetaClient(stranger).Watch(ctx, &dcpb.MetaWatchRequest{Header: header})
		if err == nil {
			_, err = watch.Recv()
		}
		if !denied(err, "no node certificate") {
			t.Errorf("watching the map: %v, want denied", err)
		}

		large := &dcpb.JoinRequest{Csr: make([]byte, 17*dc.KiB)}
		if _, err := dcpb.NewJoinClient(stranger).Join(ctx, large); !errors.Is(rpc.FromStatus(err), dc.TooLarge) {
			t.Errorf("a large message without a certificate: %v, want too large", err)
		}
		large.Csr = make([]byte, 8*dc.MiB)
		if _, err := dcpb.NewJoinClient(member).Join(ctx, large); !errors.Is(rpc.FromStatus(err), dc.Invalid) {
			t.Errorf("a large message of a member: %v, want it read and found invalid", err)
		}

		// A stream whose request is never sent stays open, and the client waits when it has as many as the server allows.
		open := func(ctx context.Context, cc *grpc.ClientConn) error {
			return errOf(cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, dcpb.Join_Join_FullMethodName))
		}
		for range 4 {
			if err := errors.Join(open(ctx, stranger), open(ctx, member), open(ctx, member)); err != nil {
				t.Fatal(err)
			}
		}
		brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		if err := open(brief, stranger); err == nil {
			t.Error("a connection without a certificate has a fifth stream")
		}
		c.Add() // another connection can still join
	})
}
