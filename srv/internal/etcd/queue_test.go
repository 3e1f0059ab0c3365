package etcd

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/etcd/queuepb"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const lockGroup dc.GroupID = 2

// A member is a server with its connection to the lock service, which is in memory and has the leases 1 and 2.
type member struct {
	*rpc.Local
	t                 *testing.T
	server            *Server
	cut, losesAnswers atomic.Bool
}

func (m *member) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return m, nil }
func (m *member) Group(string) (dc.GroupID, error)                 { return lockGroup, nil }
func (m *member) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1} }

func (m *member) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	if !m.cut.Load() {
		if err := m.Local.Invoke(ctx, method, args, reply); !m.losesAnswers.Load() {
			return err
		}
	}
	return dc.Errorf(dc.Unavailable, "", "", "no answer")
}

func withMembers(t *testing.T, test func(a, b *member)) {
	synctest.Test(t, func(t *testing.T) {
		local, kind, began := rpc.NewLocal(), lock.New(lock.Config{}).Kind(), time.Now()
		kind.Register(local)
		defer replica.NewMemory(lockGroup, kind).Close()
		a, b := &member{Local: local, t: t}, &member{Local: local, t: t}
		for i, m := range []*member{a, b} {
			l := client.NewLockAt(client.New(client.Config{Node: dc.NodeID(i + 1), Nodes: m, Directory: m}),
				func() time.Duration { return time.Since(began) })
			defer l.Close(t.Context())
			keys := l.KeySpace("etcd")
			m.server = New(Config{Log: slog.New(slog.DiscardHandler), Keys: keys})
			m.server.listeners.Add(1)
			m.must(keys.Prepare(m.root()))
			_, err := keys.Grant(m.root(), int64(i+1), 3600)
			m.must(err)
		}
		test(a, b)
		time.Sleep(time.Minute)
	})
}

func (m *member) must(err error) {
	if m.t.Helper(); err != nil {
		m.t.Error(err)
	}
}

func (m *member) root() context.Context {
	c := &conn{caller: func(context.Context) (dc.Principal, error) { return dc.System(1), nil }}
	return dc.WithPrincipal(context.WithValue(m.t.Context(), connKey{}, c), dc.System(1))
}

// lock returns when the call has ended or waits.
func (m *member) lock(lease int64) (_ <-chan error, cancel func()) {
	ctx, cancel := context.WithCancel(m.root())
	result := make(chan error, 1)
	go func() {
		service := m.server.methods["/"+lockName+"/Lock"].service.(queuepb.LockServer)
		_, err := service.Lock(ctx, &queuepb.Entry{Name: []byte("q"), Lease: lease})
		result <- err
	}()
	time.Sleep(time.Second)
	return result, cancel
}

func (m *member) unlock(key string) {
	_, err := m.server.cfg.Keys.DeleteRange(m.root(), &command.KeyDeleteRangeRequest{Key: []byte(key)})
	m.must(err)
}

func (m *member) wantQueue(want string) {
	m.t.Helper()
	time.Sleep(time.Minute)
	all, got := oldestOf([]byte("q")), ""
	all.Limit = 0
	out, err := m.server.cfg.Keys.Range(m.root(), all)
	for _, kv := range out.GetKvs() {
		got += string(kv.Key[len("q/"):])
	}
	if got != want || err != nil {
		m.t.Errorf("the queue has the leases %q (%v), want %q", got, err, want)
	}
}

func TestAWaiterThatFailsDuringAnOutageLeavesTheQueue(t *testing.T) {
	withMembers(t, func(a, b *member) {
		b.lock(1)
		_, cancel := a.lock(2)
		a.cut.Store(true)
		cancel()
		b.wantQueue("12")
		a.cut.Store(false)
		b.wantQueue("1")
	})
}

func TestACallWhoseEntryGotNoAnswerLeavesOnlyItsOwnKey(t *testing.T) {
	for _, want := range []string{"", "1"} {
		withMembers(t, func(a, b *member) {
			if want != "" {
				b.lock(1)
			}
			a.losesAnswers.Store(true)
			_, cancel := a.lock(1)
			cancel()
			b.wantQueue("1")
			a.losesAnswers.Store(false)
			b.wantQueue(want)
		})
	}
}

func TestARepeatedCallKeepsItsKeyWhenTheFirstEnds(t *testing.T) {
	withMembers(t, func(a, b *member) {
		b.lock(1)
		_, cancel := a.lock(2)
		second, _ := b.lock(2)
		cancel()
		b.wantQueue("12")
		b.unlock("q/1")
		b.must(<-second)
	})
}

func TestAHolderKeepsItsKeyWhenAnotherCallWithItsLeaseEnds(t *testing.T) {
	for failing := range 2 {
		withMembers(t, func(a, b *member) {
			b.lock(1)
			members := [2]*member{a, b}
			var results [2]<-chan error
			var cancels [2]func()
			for i, m := range members {
				results[i], cancels[i] = m.lock(2)
			}
			members[failing].cut.Store(true)
			members[1-failing].unlock("q/1")
			b.must(<-results[1-failing])
			cancels[failing]()
			synctest.Wait()
			members[failing].cut.Store(false)
			b.wantQueue("2")
		})
	}
}
