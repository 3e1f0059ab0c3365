package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
	"missingos/srv/pki"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const aYear = 366 * 24 * time.Hour

// calendar is the clock of all nodes, which a test sets ahead.
type calendar struct{ ahead atomic.Int64 }

func (c *calendar) now() time.Time       { return time.Now().Add(time.Duration(c.ahead.Load())).Round(0) }
func (c *calendar) pass(d time.Duration) { c.ahead.Add(int64(d)) }
func (c *calendar) option() Option       { return Configure(func(cfg *node.Config) { cfg.Now = c.now }) }

// waitRenewed waits until each of the nodes has a short certificate on disk that is valid at a time.
func (c *Cluster) waitRenewed(t *testing.T, at time.Time, nodes ...uint64) {
	t.Helper()
	for _, i := range nodes {
		eventually(t, fmt.Sprint("node ", i, " to renew"), func(context.Context) error {
			if cert := c.identity(i).Certificate(); !cert.Expires().After(at) || cert.Lifetime > pki.MaxLifetime {
				return fmt.Errorf("it has %+v", cert.Terms)
			}
			return nil
		})
	}
}

// writes waits until node i can write. A node that has just come back may first have to learn the time.
func (c *Cluster) writes(t *testing.T, i int, name string) {
	t.Helper()
	eventually(t, fmt.Sprint("node ", i, " to write"), func(ctx context.Context) error {
		if _, err := c.Meta(i).CreateDescriptor(ctx, "table", name, 0o755); !errors.Is(err, dc.Exists) {
			return err
		}
		return nil
	})
}

// withAuthority calls f as `dcctl cert` on a node that is up.
func (c *Cluster) withAuthority(f func(dcpb.AuthorityClient) error) error {
	cc, err := c.dialAdmin(c.any())
	if err != nil {
		return err
	}
	defer cc.Close()
	return rpc.FromStatus(f(dcpb.NewAuthorityClient(cc)))
}

func (c *Cluster) beginRotation(ctx context.Context) error {
	return c.withAuthority(func(a dcpb.AuthorityClient) error {
		return errOf(a.Rotate(ctx, &dcpb.CertRotateRequest{Header: &dcpb.Header{}}))
	})
}

func (c *Cluster) waitCerts(t *testing.T, what string, done func(*dcpb.CertStatusReply) bool) {
	t.Helper()
	eventually(t, what, func(ctx context.Context) error {
		return c.withAuthority(func(a dcpb.AuthorityClient) error {
			st, err := a.Status(ctx, &dcpb.CertStatusRequest{Header: &dcpb.Header{}})
			if err == nil && (st.Stale || !done(st)) {
				err = fmt.Errorf("the status is %v", st)
			}
			return err
		})
	})
}

func (c *Cluster) rotate(t *testing.T) {
	t.Helper()
	eventually(t, "a rotation to begin", c.beginRotation)
	c.waitCerts(t, "the rotation to end", func(st *dcpb.CertStatusReply) bool { return st.Rotation == nil })
}

// waitCurrent waits until n nodes are up and have taken the last step of the last rotation.
func (c *Cluster) waitCurrent(t *testing.T, n int) {
	t.Helper()
	c.waitCerts(t, "all nodes to be current", func(st *dcpb.CertStatusReply) bool {
		current := 0
		for _, node := range st.Nodes {
			if node.Up && node.Current {
				current++
			}
		}
		return st.Rotation == nil && current == n
	})
}

// watchAs opens a stream of the map at node to, with an identity that accepts any server.
func (c *Cluster) watchAs(
	ctx context.Context, id *pki.Identity, to uint64,
) (grpc.ServerStreamingClient[dcpb.MetaWatchReply], error) {
	settings := id.Client(dc.NodeID(to))
	settings.VerifyConnection = nil
	header := &dcpb.Header{Group: uint64(dc.MetaGroup), Principal: rpc.PrincipalHeader(dc.System(id.Node))}
	stream, err := dcpb.NewMetaClient(c.dial(to, settings)).Watch(ctx, &dcpb.MetaWatchRequest{Header: header})
	if err == nil {
		_, err = stream.Recv()
	}
	return stream, err
}

// refuses checks that node to refuses an identity, while it serves its own.
func (c *Cluster) refuses(t *testing.T, to uint64, id *pki.Identity, what string) {
	t.Helper()
	eventually(t, "the node to serve", func(ctx context.Context) error {
		return errOf(c.watchAs(ctx, c.identity(to), to))
	})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := c.watchAs(ctx, id, to); err == nil {
		t.Errorf("node %d admits %s", to, what)
	}
}

// firstAuthority keeps the cluster's first authority, which every holder of meta knows.
func firstAuthority(t *testing.T, ca **pki.Authority) Option {
	return Configure(func(cfg *node.Config) {
		if *ca != nil {
			return
		}
		first := &command.MetaInit{}
		b, err := os.ReadFile(filepath.Join(cfg.Dir, "bootstrap"))
		if err = errors.Join(err, proto.Unmarshal(b, first)); err == nil {
			*ca, err = pki.LoadAuthority(first.Cluster, first.CaCert, first.CaKey)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}

// signedBy gives node n's identity with the key in dir, which is made if it is not there.
func (c *Cluster) signedBy(t *testing.T, ca *pki.Authority, n dc.NodeID, dir string) *pki.Identity {
	t.Helper()
	key, err := pki.CreateKey(dir)
	if err != nil {
		t.Fatal(err)
	}
	csr, _ := pki.NewRequest(key)
	cert, _ := ca.Sign(csr, n)
	issuer, _, _ := ca.Marshal()
	id, err := pki.NewIdentity(c.identity(1).Cluster, n, "", key, cert, issuer)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// steadyWrites has nodes write rows until stop is called, and fails the test at the first error.
func (c *Cluster) steadyWrites(t *testing.T, nodes ...int) (stop func()) {
	t.Helper()
	var writing sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	for _, i := range nodes {
		kv := client.NewKV(c.Client(i), c.Meta(i))
		slow, done := context.WithTimeout(t.Context(), 5*patience)
		t.Cleanup(done)
		table, err := kv.CreateTable(slow, fmt.Sprint("steady", i), 0o755)
		writing.Go(func() {
			for n := 0; err == nil && ctx.Err() == nil; n++ {
				_, err = kv.Load(slow, table, []client.KVPair{{Key: fmt.Sprint(n), Value: []byte("x")}})
				time.Sleep(20 * time.Millisecond)
			}
			if err != nil {
				t.Errorf("a write of node %d failed: %v", i, err)
			}
		})
	}
	stop = func() { cancel(); writing.Wait() }
	t.Cleanup(stop)
	return stop
}

func TestARotationMakesARemovedNodesKnowledgeWorthless(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var old *pki.Authority
		c := Start(t, 3, firstAuthority(t, &old))
		ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
		defer cancel()
		unspent, err := pki.ParseToken(c.Token(ctx))
		if err != nil {
			t.Fatal(err)
		}
		c.Stop(3)
		if err := c.Meta(1).RemoveNode(ctx, "node3"); err != nil {
			t.Fatal(err)
		}
		removedDir := c.nodes[2].dir
		known := map[string]*pki.Identity{
			"the removed node":                 c.identity(3),
			"a member's name with its key":     c.signedBy(t, old, 2, removedDir),
			"the first node's name with a key": c.signedBy(t, old, 1, t.TempDir()),
			"a node that never joined":         c.signedBy(t, old, 99, removedDir),
		}
		outsiders, err := c.watchAs(ctx, known["a node that never joined"], 1)
		members, refused := c.watchAs(ctx, c.identity(2), 1)
		if err != nil || refused != nil {
			t.Fatalf("before the rotation: %v, %v", err, refused)
		}
		stop := c.steadyWrites(t, 1, 2)
		c.rotate(t)
		c.waitCurrent(t, 2)
		stop()

		for err == nil {
			_, err = outsiders.Recv()
		}
		if ctx.Err() != nil {
			t.Fatal("a connection that only the old authority vouches for stays open")
		}
		current := c.identity(1).Fingerprint()
		if current == old.Info().Fingerprint || current != c.identity(2).Fingerprint() {
			t.Error("the nodes do not share a new authority")
		}
		for what, id := range known {
			c.refuses(t, 1, id, what)
			c.refuses(t, 2, id, what)
			csr, _ := id.Request()
			req := &dcpb.CertSignRequest{Node: uint64(id.Node), Csr: csr, LifetimeMs: time.Hour.Milliseconds()}
			if reply, _ := dcpb.NewRenewalClient(c.dial(1, pki.Pinned(current))).Renew(ctx,
				req); reply.GetCertificate() != nil {
				t.Errorf("%s gets a certificate", what)
			}
		}
		unspent.Fingerprint = current // which is no secret
		address := net.JoinHostPort(c.net.host(4), "0")
		if err := c.join(ctx, t.TempDir(), unspent.String(), address, "late"); !errors.Is(err, dc.Denied) {
			t.Errorf("an earlier token gave %v, want denied", err)
		}
		lis, err := c.net.listen(3, c.nodes[2].address)
		if err != nil {
			t.Fatal(err)
		}
		err = node.Run(ctx, node.Config{
			Dir: removedDir, NoMount: true, Listener: lis, Dial: c.net.dialer(3), Log: c.log,
			AdminListener: newMemoryListener(lis.Addr()),
		})
		if err == nil || !strings.Contains(err.Error(), "has been removed") {
			t.Errorf("the removed node ended with %v", err)
		}
		c.writes(t, c.Add(), "after")
		for seen := false; !seen; {
			change, err := members.Recv()
			if err != nil {
				t.Fatalf("a member's stream has ended: %v", err)
			}
			seen = slices.ContainsFunc(change.Map.Nodes, func(n *dcpb.MetaMapNode) bool { return n.Name == "node4" })
		}
	})
}

func TestNodesThatWereOffForAYearGetBackIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var days calendar
		c := Start(t, 3, days.option())
		c.waitRenewed(t, days.now(), 1, 2, 3)
		c.Stop(3)
		expired := c.identity(3)
		days.pass(aYear)
		c.waitRenewed(t, days.now(), 1, 2)
		c.refuses(t, 1, expired, "an expired certificate")
		c.Restart(3)
		c.waitRenewed(t, days.now(), 3)
		c.writes(t, 3, "one was off")

		for i := 1; i <= 3; i++ {
			c.Kill(i)
		}
		days.pass(aYear)
		for i := 1; i <= 3; i++ {
			c.Restart(i)
		}
		c.waitRenewed(t, days.now(), 1, 2, 3)
		c.writes(t, 2, "all were off")
		c.has(t, 3, "one was off")
	})
}

func TestANodeWithAnExpiredCertificateFindsMovedNodesThroughAPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var days calendar
		c := Start(t, 3, days.option())
		c.waitRenewed(t, days.now(), 1, 2, 3)
		c.stop()
		days.pass(aYear)
		for i := 1; i <= 3; i++ {
			c.moveTo(i, 20+i)
		}
		c.Restart(1)
		c.restartWith(2, peers(c.nodes[0].address))
		c.waitRenewed(t, days.now(), 1, 2)
		c.restartWith(3, peers(c.nodes[0].address))
		c.waitRenewed(t, days.now(), 3)
		c.waitAddresses("a year and a move")
		c.writes(t, 3, "moved")
	})
}

func TestAnOldCopyGetsBackInAfterAYearAndTwoRotations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var days calendar
		c := Start(t, 3, days.option())
		c.Stop(3)
		old := c.backup(3)
		c.Restart(3)
		c.put(t, 3, "before")
		c.Stop(3)
		c.restore(3, old)
		c.rotate(t)
		days.pass(aYear)
		c.waitRenewed(t, days.now(), 1, 2)
		c.rotate(t)
		c.Restart(3)
		c.waitRecovered(t, 3)
		c.waitCurrent(t, 3)
		// The status has roles from the leader's heartbeat and progress from the replica's, so it can show the old
		// replica's role beside the new one's progress. The second round sees a heartbeat from after the replacement.
		for round := range 2 {
			before := c.group(t, "meta").Commit
			c.writes(t, 1, fmt.Sprint("later ", round))
			c.Wait("the new replica of meta to vote", func(st *dcpb.MetaStatusReply) string {
				for _, r := range st.Groups[0].Replicas {
					if r.Role != "voter" || r.Applied <= before || st.Groups[0].Commit <= before {
						return st.Groups[0].String()
					}
				}
				return ""
			})
		}
		c.Stop(1)
		c.writes(t, 3, "after")
		c.has(t, 3, "before")
	})
}

// A recovery, or `dcd accept-rollback`, can take meta back to before a rotation whose certificates the nodes have.
func TestOneRotationRepairsAMetaGroupThatHasLostOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1)
		c.Stop(1)
		old := c.backup(1)
		c.Restart(1)
		c.rotate(t)
		c.Stop(1)
		lost := c.identity(1)
		if err := lost.Certificate().Save(old); err != nil {
			t.Fatal(err)
		}
		c.restore(1, old)
		c.Restart(1)
		c.waitCerts(t, "the advice", func(st *dcpb.CertStatusReply) bool {
			return strings.Contains(st.Nodes[0].Failure, "dcctl cert rotate")
		})
		c.rotate(t)
		if c.identity(1).Fingerprint() == lost.Fingerprint() {
			t.Fatal("the node still trusts the authority that meta has lost")
		}
		c.writes(t, c.Add(), "after")
	})
}

// The node that returns has a dead battery, and is needed for the quorum.
func TestRenewalNeedsNoQuorumAndNoRightClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var days calendar
		var deadBattery atomic.Bool
		c := Start(t, 3, days.option(), Configure(func(cfg *node.Config) {
			if deadBattery.Swap(false) {
				cfg.Now = func() time.Time { return time.Now().Add(-20 * aYear).Round(0) }
			}
		}))
		c.Stop(3)
		c.rotate(t)
		days.pass(aYear)
		c.waitRenewed(t, days.now(), 1, 2)
		c.Kill(2)
		deadBattery.Store(true)
		c.Restart(3)
		c.waitRenewed(t, days.now(), 3)
		c.writes(t, 1, "after")
	})
}

// A replica is at its last checkpoint after a power cut, and only a quorum takes it further.
func TestANodeGetsBackInThroughAReplicaThatHasHadAPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.Stop(3)
		c.rotate(t)
		rotated := c.group(t, "meta").Commit
		var path string
		var checkpoint []byte
		eventually(t, "node 1 to checkpoint the rotation", func(context.Context) (err error) {
			shard := filepath.Join(c.nodes[0].dir, "groups", dc.MetaGroup.String(), "shard")
			generation, _ := os.ReadFile(filepath.Join(shard, "CURRENT"))
			path = filepath.Join(shard, strings.TrimSpace(string(generation)), "CHECKPOINT")
			var record struct{ Index uint64 }
			if checkpoint, err = os.ReadFile(path); err == nil {
				err = json.Unmarshal(checkpoint, &record)
			}
			if err == nil && record.Index < rotated {
				err = fmt.Errorf("it has %d of %d entries", record.Index, rotated)
			}
			return err
		})
		c.Kill(2)
		c.Kill(1)
		if err := os.WriteFile(path, checkpoint, 0o600); err != nil { // Kill has taken another
			t.Fatal(err)
		}
		c.restartWith(1, func(cfg *node.Config) { cfg.BootID = "after the power cut" })
		c.Restart(3)
		c.writes(t, 3, "after")
	})
}

func TestARotationSurvivesCrashesInEveryPhase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		for round, all := range []bool{false, true} {
			eventually(t, "a rotation to begin", c.beginRotation)
			for step := uint32(1); step <= 3; step++ {
				c.waitCerts(t, fmt.Sprint("step ", step), func(st *dcpb.CertStatusReply) bool {
					return st.Rotation == nil || st.Rotation.Step >= step
				})
				victims := []int{1, 2, 3}
				if !all {
					victims = []int{c.leaderOf(t, "meta")}
				}
				for _, i := range victims {
					c.Kill(i)
				}
				for _, i := range victims {
					c.Restart(i)
				}
			}
			c.waitCurrent(t, 3)
			c.waitCerts(t, "the count", func(st *dcpb.CertStatusReply) bool {
				return int(st.Authority.Rotations) == round+1
			})
			for i := 1; i <= 3; i++ {
				c.writes(t, i, fmt.Sprint(round, " by ", i))
			}
		}
	})
}

func TestARenewalThatKeepsFailingIsAnAlert(t *testing.T) {
	t.Parallel()
	option, data := mounted(t)
	c := Start(t, 1, option, Configure(func(cfg *node.Config) { cfg.CertLifetime = pki.MinLifetime }))
	shows := func(file, text string, want bool) {
		t.Helper()
		eventually(t, fmt.Sprint(text, " in ", file, ": ", want), func(context.Context) error {
			got, err := os.ReadFile(filepath.Join(data(1), "../metrics", file))
			if err == nil && strings.Contains(string(got), text) != want {
				err = fmt.Errorf("it has %.500s", got)
			}
			return err
		})
	}
	path := filepath.Join(c.nodes[0].dir, "node.crt")
	eventually(t, "a directory in the certificate's place", func(context.Context) error {
		return errors.Join(os.Remove(path), os.Mkdir(path, 0o700))
	})
	shows("alerts", "warning certificate-renewal node1: it cannot renew its certificate: write "+path, true)
	shows("nodes/node1", `dc_certificate_expiry_timestamp_seconds{node="node1"} `, true)
	shows("nodes/node1", `dc_certificate_renewal_failures_total{node="node1"} 0`+"\n", false)
	c.waitCerts(t, "the failure", func(st *dcpb.CertStatusReply) bool { return st.Nodes[0].Failure != "" })
	c.rotate(t) // the node goes on with the certificates that it has in memory
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	shows("alerts", "certificate-renewal", false)
	c.waitRenewed(t, time.Now(), 1)
}
