package meta

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

// authorityTest is a cluster of the nodes first, second and third.
type authorityTest struct {
	*one
	dcpb.AuthorityClient
	t    *testing.T
	csrs map[dc.NodeID][]byte
}

func newAuthorityTest(t *testing.T, cfg Config) *authorityTest {
	o, m := start(t, cfg)
	a := &authorityTest{o, dcpb.NewAuthorityClient(o.Local), t, map[dc.NodeID][]byte{}}
	for i, name := range []string{"first", "second", "third"} {
		key, err := pki.CreateKey(t.TempDir())
		a.must(err)
		csr, err := pki.NewRequest(key)
		a.must(err)
		if a.csrs[dc.NodeID(i+1)] = csr; i > 0 {
			_, err = m.MintToken(t.Context(), []byte(name), time.Hour)
			a.must(err)
			_, err = m.Admit(t.Context(), &dcpb.JoinRequest{Csr: csr, Name: name, Address: name + ":1"}, []byte(name))
			a.must(err)
		}
	}
	return a
}

func (a *authorityTest) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

// header is that of a new request of node 1's daemon.
func (a *authorityTest) header() *dcpb.Header {
	id := a.replica.NewID()
	return &dcpb.Header{
		Principal: rpc.PrincipalHeader(dc.System(1)), Client: id.Client, Seq: id.Seq, Done: id.Done,
		IssuedMs: id.Issued,
	}
}

func (a *authorityTest) recordKey() error {
	_, err := a.RecordKey(a.t.Context(), &dcpb.CertRecordKeyRequest{Header: a.header(), Csr: a.csrs[1]})
	return err
}

func (a *authorityTest) rotate() error {
	_, err := a.Rotate(a.t.Context(), &dcpb.CertRotateRequest{Header: a.header()})
	return err
}

func (a *authorityTest) sign(n, keyOf dc.NodeID, minEpoch uint64) (*dcpb.CertSignReply, error) {
	return a.Sign(a.t.Context(), &dcpb.CertSignRequest{
		Header: a.header(), Node: uint64(n), Csr: a.csrs[keyOf], LifetimeMs: time.Hour.Milliseconds(),
		MinEpoch: minEpoch,
	})
}

// after has nodes report for a second, and then gives the status.
func (a *authorityTest) after(reports map[dc.NodeID]*dcpb.CertReport) *dcpb.CertStatusReply {
	a.t.Helper()
	for n, report := range reports {
		_, err := a.client(n).Heartbeat(a.t.Context(), &dcpb.MetaHeartbeatRequest{Certificate: report})
		a.must(err)
	}
	time.Sleep(time.Second)
	synctest.Wait()
	st, err := a.Status(a.t.Context(), &dcpb.CertStatusRequest{Header: a.header()})
	a.must(err)
	return st
}

func TestAReplicaSignsOnlyRecordedKeysOfMembersAndNeedsNoLeader(t *testing.T) {
	a := newAuthorityTest(t, Config{})
	a.must(a.client(1).ForceRemoveNode(t.Context(), "third"))
	a.replica.Resign()
	if reply, err := a.sign(2, 2, 0); err != nil || len(reply.Certificate) == 0 {
		t.Errorf("a member got %v, %v", reply, err)
	}
	if reply, err := a.sign(3, 3, 0); err != nil || !reply.Removed || len(reply.Certificate) > 0 {
		t.Errorf("a removed node got %v, %v", reply, err)
	}
	for _, tt := range []struct {
		name     string
		n, keyOf dc.NodeID
		minEpoch uint64
		want     dc.Kind
	}{
		{"a member's name with another key", 2, 3, 0, dc.Denied},
		{"a member without a recorded key", 1, 3, 0, dc.Unavailable},
		{"an unknown node", 9, 3, 0, dc.Unavailable},
		{"a later epoch", 2, 2, 1, dc.Unavailable},
		{"no request", 2, 9, 0, dc.Invalid},
	} {
		if _, err := a.sign(tt.n, tt.keyOf, tt.minEpoch); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, err, tt.want)
		}
	}
}

func TestAClosedGateAllowsNoRenewalOrRotation(t *testing.T) {
	a := newAuthorityTest(t, Config{Format012: func() error { return dc.Unsupported }})
	_, err := a.sign(2, 2, 0)
	for _, err := range []error{err, a.recordKey(), a.rotate()} {
		if !errors.Is(err, dc.Unsupported) {
			t.Errorf("got %v, want unsupported", err)
		}
	}
}

func TestARotationWaitsForEveryNodeThatIsUpAndSurvivesItsLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type reports = map[dc.NodeID]*dcpb.CertReport
		const currentMap = 1 << 30
		var base uint64 // the epoch before that of the rotation's first step
		at := func(step uint64) *dcpb.CertReport {
			return &dcpb.CertReport{Epoch: base + step, MapVersion: currentMap}
		}
		a := newAuthorityTest(t, Config{})
		rotate := func() {
			a.must(a.rotate())
			base = uint64(a.after(nil).Rotation.BeganMs) - 1
		}
		a.must(a.recordKey())
		a.must(a.client(1).ForceRemoveNode(t.Context(), "third"))
		before := a.after(nil)
		if !slices.Equal(before.RemovedNodes, []string{"third"}) {
			t.Errorf("removed nodes: %v", before.RemovedNodes)
		}
		rotate()
		for step := range uint64(3) {
			a.replica.Resign()
			a.replica.Lead()
			synctest.Wait()
			for _, second := range []*dcpb.CertReport{at(step), {Epoch: base + step + 1, MapVersion: 1}} {
				st := a.after(reports{1: at(step + 1), 2: second})
				if r := st.Rotation; uint64(r.GetStep()) != step+1 || !slices.Equal(r.WaitingFor, []string{"second"}) {
					t.Fatalf("step %d with the report %v: %v", step+1, second, r)
				}
				if isNew := st.Authority.Fingerprint != before.Authority.Fingerprint; isNew != (step > 0) {
					t.Errorf("step %d has a new key: %v", step+1, isNew)
				}
			}
			a.after(reports{1: at(step + 1), 2: at(step + 1)})
		}
		if st := a.after(nil); st.Rotation != nil || st.Authority.Rotations != 1 || len(st.RemovedNodes) > 0 {
			t.Fatalf("at the end: %v", st)
		}

		// A node that is down does not hold up the next, and one that is removed after the key was made needs a third.
		rotate()
		for range 2 * rotationSkipsAfter / time.Second {
			a.after(reports{1: at(1)})
		}
		a.must(a.client(1).ForceRemoveNode(t.Context(), "second"))
		a.after(reports{1: at(2)})
		st := a.after(reports{1: at(3)})
		if st.Rotation != nil || !slices.Equal(st.RemovedNodes, []string{"second"}) {
			t.Errorf("after the second rotation: %v", st)
		}
	})
}
