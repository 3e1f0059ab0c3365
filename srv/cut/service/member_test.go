package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

var root = &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(1))}

type noReplicas struct{ tree.Replicas }

func (noReplicas) Status() []tree.ReplicaStatus { return nil }

// A testMember is a running Member of a node without replicas.
type testMember struct {
	*Member
	t    *testing.T
	free atomic.Uint64 // of a disk whose reserve is 100

	mu       sync.Mutex
	deleted  []file.BlockID
	refusals int // of the next deletions
}

func startMember(t *testing.T, dir string) *testMember {
	m := &testMember{t: t}
	m.free.Store(1000)
	m.Member = NewMember(MemberConfig{
		Dir: dir, Replicas: noReplicas{}, Delete: m.delete, Log: slog.New(slog.DiscardHandler),
		Disk: func() tree.Disk { return tree.Disk{Free: m.free.Load(), Reserve: 100} },
	})
	go m.Run(t.Context())
	return m
}

func (m *testMember) delete(_ context.Context, ids []file.BlockID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refusals > 0 {
		m.refusals--
		return dc.Unavailable
	}
	m.deleted = append(m.deleted, slices.DeleteFunc(slices.Clone(ids), m.Retain)...)
	return nil
}

func (m *testMember) renew(cut uint64, next ...file.BlockID) {
	m.t.Helper()
	req := &cutpb.RenewRequest{Header: root, Cut: cut}
	for _, id := range next {
		req.NextBlocks = append(req.NextBlocks, id.Bytes())
	}
	if _, err := m.Renew(m.t.Context(), req); err != nil {
		m.t.Fatal(err)
	}
}

func (m *testMember) close(cut uint64) {
	m.t.Helper()
	if _, err := m.Close(m.t.Context(), &cutpb.CutRequest{Header: root, Cut: cut}); err != nil {
		m.t.Fatal(err)
	}
}

func (m *testMember) wantDeleted(when string, want ...file.BlockID) {
	m.t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.deleted, want) {
		m.t.Errorf("%s: deleted %v, want %v", when, m.deleted, want)
	}
}

var block = file.BlockID{Node: 2, Boot: 7, Seq: 5}

func TestALeaseRetainsOnlyBlocksThatAreNotKnownToBeNewer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, t.TempDir())
		later, otherRun := file.BlockID{Node: 2, Boot: 7, Seq: 7}, file.BlockID{Node: 2, Boot: 8, Seq: 7}
		if m.Retain(block) {
			t.Error("a block is retained without a lease")
		}
		m.renew(1)
		if !m.Retain(later) {
			t.Error("a block is not retained while the cut is being made")
		}
		m.renew(1, file.BlockID{Node: 2, Boot: 7, Seq: 6})
		m.renew(1)
		for id, want := range map[file.BlockID]bool{block: true, otherRun: true, later: false} {
			if got := m.Retain(id); got != want {
				t.Errorf("Retain(%v) = %v", id, got)
			}
			if got := m.Retain(file.Holder{Code: 1, Index: 3}.Record(id)); got != want {
				t.Errorf("Retain(a piece of %v) = %v", id, got)
			}
		}
	})
}

func TestALeaseLastsWhileItIsRenewedAndEndsSoonAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, t.TempDir())
		m.renew(1)
		m.Retain(block)
		for range 2 * time.Hour / renewEvery {
			time.Sleep(renewEvery)
			m.renew(1)
		}
		m.wantDeleted("after two hours")
		time.Sleep(leaseTime + renewEvery)
		m.wantDeleted("after the lease", block)
	})
}

func TestABlockIsDeletedAfterTheLastCutEvenIfThatFailsAtFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, t.TempDir())
		m.renew(1)
		m.renew(2)
		m.Retain(block)
		m.close(1)
		m.wantDeleted("while another cut is open")
		m.mu.Lock()
		m.refusals = 2
		m.mu.Unlock()
		m.close(2)
		time.Sleep(2 * renewEvery)
		m.wantDeleted("after both", block)
	})
}

func TestARestartDuringABackupExposesNoBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		startMember(t, dir).renew(1)
		m := startMember(t, dir)
		if !m.Retain(block) {
			t.Error("the block is not retained")
		}
		time.Sleep(leaseTime + renewEvery)
		m.wantDeleted("when no coordinator has called", block)
		if startMember(t, dir).Retain(block) {
			t.Error("the next start retains blocks too")
		}
	})
}

func TestACutIsDroppedBeforeTheDiskFillsUp(t *testing.T) {
	for _, c := range []struct {
		before, after uint64
		dropped       bool
	}{{1000, 200, false}, {1000, 199, true}, {140, 120, false}, {140, 119, true}, {90, 10, false}} {
		synctest.Test(t, func(t *testing.T) {
			m := startMember(t, t.TempDir())
			m.free.Store(c.before)
			m.renew(1)
			m.Retain(block)
			m.free.Store(c.after)
			time.Sleep(renewEvery)
			m.renew(1)
			var want []file.BlockID
			if c.dropped {
				want = append(want, block)
			}
			m.wantDeleted(fmt.Sprint(c), want...)
		})
	}
}

func TestCutsAreLimitedAndLateCallsRefused(t *testing.T) {
	m := startMember(t, t.TempDir())
	open := func(cut uint64, attempt uint32) error {
		_, err := m.Open(t.Context(), &cutpb.CutRequest{Header: root, Cut: cut, Attempt: attempt})
		return err
	}
	for cut := range uint64(maxCuts) {
		if err := errors.Join(open(cut+1, 2), open(cut+1, 1)); err != nil {
			t.Fatal(err)
		}
	}
	if err := open(maxCuts+1, 1); !errors.Is(err, dc.Busy) {
		t.Errorf("one cut too many: %v", err)
	}
	if _, err := m.Pause(t.Context(), &cutpb.CutRequest{Header: root, Cut: 1, Attempt: 1}); !errors.Is(err, dc.Stale) {
		t.Errorf("a pause of an earlier attempt: %v", err)
	}
}

func TestTheRecordSurvivesARestartAndADamagedOneIsIgnored(t *testing.T) {
	dir := t.TempDir()
	m := startMember(t, dir)
	if _, err := m.SetLast(t.Context(), &cutpb.SetLastRequest{Header: root}); !errors.Is(err, dc.Invalid) {
		t.Errorf("no record: %v", err)
	}
	req := &cutpb.SetLastRequest{Header: root, Record: &cutpb.Record{TimeMs: 5}}
	if _, err := m.SetLast(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	if got := startMember(t, dir).last.get(); got.GetTimeMs() != 5 {
		t.Errorf("after a restart: %v", got)
	}
	if err := os.Truncate(filepath.Join(dir, lastFile), 4); err != nil {
		t.Fatal(err)
	}
	if got := startMember(t, dir).last.get(); got != nil {
		t.Errorf("from a damaged file: %v", got)
	}
}

func TestEveryMethodRefusesAnOrdinaryUser(t *testing.T) {
	local := rpc.NewLocal()
	startMember(t, t.TempDir()).Register(local)
	user := &dcpb.Header{Principal: rpc.PrincipalHeader(dc.Principal{Node: 1, UID: 1000})}
	newMessage := func(d protoreflect.MessageDescriptor) protoreflect.Message {
		mt, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
		if err != nil {
			t.Fatal(err)
		}
		return mt.New()
	}
	methods := cutpb.File_cut_proto.Services().ByName("Member").Methods()
	for i := range methods.Len() {
		method := methods.Get(i)
		name := "/" + cutpb.Member_ServiceDesc.ServiceName + "/" + string(method.Name())
		req, reply := newMessage(method.Input()), newMessage(method.Output()).Interface()
		req.Set(method.Input().Fields().ByName("header"), protoreflect.ValueOfMessage(user.ProtoReflect()))
		var err error
		if method.IsStreamingServer() {
			var s grpc.ClientStream
			if s, err = local.NewStream(t.Context(), nil, name); err == nil {
				if err = s.SendMsg(req.Interface()); err == nil || err == io.EOF {
					err = s.RecvMsg(reply)
				}
			}
		} else {
			err = local.Invoke(t.Context(), name, req.Interface(), reply)
		}
		if !errors.Is(err, dc.Denied) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestANodeWithUncommittedChangesDoesNotJoinACut(t *testing.T) {
	for _, flushed := range []error{dc.Unavailable, nil} {
		m := NewMember(MemberConfig{
			Dir: t.TempDir(), Replicas: noReplicas{}, Log: slog.New(slog.DiscardHandler),
			Disk:  func() tree.Disk { return tree.Disk{Free: 1000} },
			Flush: func(context.Context) error { return flushed },
		})
		if _, err := m.Open(t.Context(), &cutpb.CutRequest{Header: root, Cut: 1}); !errors.Is(err, flushed) {
			t.Errorf("got %v, want %v", err, flushed)
		}
	}
}
