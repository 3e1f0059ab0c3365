package libraries

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A reliance is a test whose failures name the file of ours that depends on it.
type reliance struct {
	*testing.T
	file string
}

// reliedOnBy runs a test in virtual time.
func reliedOnBy(t *testing.T, file string, test func(r reliance)) {
	if _, err := os.Stat(filepath.Join("..", "..", file)); err != nil {
		t.Fatalf("name the file that relies on this now, or delete the test: %v", err)
	}
	synctest.Test(t, func(t *testing.T) { test(reliance{t, file}) })
}

// need ends the test unless ok; the format says what should have held.
func (r reliance) need(ok bool, format string, args ...any) {
	r.Helper()
	if !ok {
		r.Fatalf("review %s, which relies on this: %s", r.file, fmt.Sprintf(format, args...))
	}
}

func (r reliance) succeeds(err error) {
	r.Helper()
	r.need(err == nil, "the call succeeds (got %v)", err)
}

const timeout = time.Second // Raft's heartbeat, election, lease and commit timeouts

// A server is the Raft server "a", with its stores, state machine and transport. The test plays all other servers.
type server struct {
	reliance
	raft      *raft.Raft
	conf      *raft.Config
	logs      *raft.InmemStore
	snapshots *raft.InmemSnapshotStore
	requests  chan raft.RPC
	ended     chan struct{} // closed before Raft is shut down

	mu    sync.Mutex
	hooks hooks
	calls []string // what Raft has called, in order
}

// hooks let a test look into Raft's calls, block them or fail them. Other servers agree to everything by default.
type hooks struct {
	storeLogs func([]*raft.Log)
	apply     func()
	snapshot  func()
	restore   func() error
	// send sees an AppendEntries request and the successful response that it would get.
	send    func(to raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error
	preVote func() error
}

// newServer prepares a server whose log has the configuration of these voters as entry 1, in term 1.
func newServer(r reliance, voters ...string) *server {
	s := &server{
		reliance: r, conf: raft.DefaultConfig(), logs: raft.NewInmemStore(), snapshots: raft.NewInmemSnapshotStore(),
		requests: make(chan raft.RPC), ended: make(chan struct{}),
	}
	c := s.conf
	c.LocalID, c.Logger = "a", hclog.NewNullLogger()
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout, c.CommitTimeout = timeout, timeout, timeout, timeout
	c.BatchApplyCh, c.NoSnapshotRestoreOnStart, c.TrailingLogs = true, true, 0
	r.succeeds(raft.BootstrapCluster(c, s.logs, s.logs, s.snapshots, wire{s: s}, configuration(voters...)))
	return s
}

func configuration(voters ...string) (c raft.Configuration) {
	for _, v := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(v), Address: raft.ServerAddress(v)})
	}
	return c
}

func (s *server) start() *server {
	st := store{s.logs, s}
	r, err := raft.NewRaft(s.conf, machine{s}, st, st, snapshotStore{s.snapshots, s}, wire{s: s})
	s.succeeds(err)
	s.raft = r
	s.Cleanup(func() {
		select {
		case <-s.ended:
		default:
			close(s.ended)
		}
		s.succeeds(r.Shutdown().Error())
	})
	synctest.Wait()
	return s
}

// follower starts one of the voters a, b and c, which has not heard of a leader yet.
func follower(r reliance) *server { return newServer(r, "a", "b", "c").start() }

// leader starts the leader of a, b and c in term 2, with its first entry, 2, committed.
func leader(r reliance) *server { return follower(r).elect() }

func (s *server) elect() *server {
	s.Helper()
	s.call(&raft.TimeoutNowRequest{RPCHeader: header("a")})
	s.need(s.raft.State() == raft.Leader, "TimeoutNow begins an election at once")
	return s
}

func (s *server) set(h hooks) { s.mu.Lock(); defer s.mu.Unlock(); s.hooks = h }
func (s *server) hook() hooks { s.mu.Lock(); defer s.mu.Unlock(); return s.hooks }

// gate gives a function that blocks until open is called or the test ends.
func (s *server) gate() (wait, open func()) {
	opened := make(chan struct{})
	return func() {
		select {
		case <-opened:
		case <-s.ended:
		}
	}, func() { close(opened); synctest.Wait() }
}

func (s *server) note(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls = append(s.calls, fmt.Sprintf(format, args...))
}

// called gives the calls since it was last asked that begin with one of the prefixes, joined by "; ".
func (s *server) called(prefixes ...string) string {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := slices.DeleteFunc(s.calls, func(call string) bool {
		return !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(call, p) })
	})
	s.calls = nil
	return strings.Join(calls, "; ")
}

// call hands Raft a request, and gives the response when Raft has come to rest.
func (s *server) call(request any) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	s.requests <- raft.RPC{Command: request, Reader: strings.NewReader("x"), RespChan: response}
	defer synctest.Wait()
	return <-response
}

func header(from string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from), Addr: []byte(from)}
}

// A place is the index and term of an entry.
type place struct{ index, term uint64 }

// append sends commands at these places from the leader b, and tells whether they were accepted.
func (s *server) append(term uint64, prev place, commit uint64, entries ...place) bool {
	req := &raft.AppendEntriesRequest{
		RPCHeader: header("b"), Term: term, PrevLogEntry: prev.index, PrevLogTerm: prev.term, LeaderCommitIndex: commit,
	}
	for _, e := range entries {
		req.Entries = append(req.Entries, &raft.Log{Index: e.index, Term: e.term})
	}
	return s.call(req).Response.(*raft.AppendEntriesResponse).Success
}

func (s *server) heartbeat(term uint64) bool { return s.append(term, place{}, 0) }

// install sends a snapshot from the leader b, and tells whether it was accepted.
func (s *server) install(last place) bool {
	return s.call(&raft.InstallSnapshotRequest{
		RPCHeader: header("b"), SnapshotVersion: raft.SnapshotVersionMax, Term: last.term, Size: 1,
		LastLogIndex: last.index, LastLogTerm: last.term,
		Configuration: raft.EncodeConfiguration(configuration("a", "b", "c")), ConfigurationIndex: 1,
	}).Response.(*raft.InstallSnapshotResponse).Success
}

func (s *server) vote(from raft.RPCHeader, term uint64, last place) bool {
	req := &raft.RequestVoteRequest{RPCHeader: from, Term: term, LastLogIndex: last.index, LastLogTerm: last.term}
	return s.call(req).Response.(*raft.RequestVoteResponse).Granted
}

func (s *server) preVote(from raft.RPCHeader, term uint64, last place) *raft.RequestPreVoteResponse {
	req := &raft.RequestPreVoteRequest{RPCHeader: from, Term: term, LastLogIndex: last.index, LastLogTerm: last.term}
	return s.call(req).Response.(*raft.RequestPreVoteResponse)
}

// log gives the places of all entries in the log store.
func (s *server) log() (all []place) {
	last, _ := s.logs.LastIndex() // the store in memory does not fail
	for i := range last + 1 {
		if l := (raft.Log{}); s.logs.GetLog(i, &l) == nil {
			all = append(all, place{l.Index, l.Term})
		}
	}
	return all
}

var errUnreachable = errors.New("unreachable")

// dropEntries is a send hook that lets only requests without entries through.
func dropEntries(_ raft.ServerID, req *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) error {
	if len(req.Entries) > 0 {
		return errUnreachable
	}
	return nil
}

// store is the log and stable store. Like ours, it is monotonic and reports missing keys by a text.
type store struct {
	*raft.InmemStore
	s *server
}

func (st store) IsMonotonic() bool { return true }

func (st store) StoreLogs(logs []*raft.Log) error {
	if h := st.s.hook().storeLogs; h != nil {
		h(logs)
	}
	return st.InmemStore.StoreLogs(logs)
}

func (st store) DeleteRange(first, last uint64) error {
	st.s.note("DeleteRange %d %d", first, last)
	return st.InmemStore.DeleteRange(first, last)
}

func (st store) Set(key, value []byte) error {
	st.s.note("Set %s %s", key, value)
	return st.InmemStore.Set(key, value)
}

func (st store) SetUint64(key []byte, value uint64) error {
	st.s.note("SetUint64 %s %d", key, value)
	return st.InmemStore.SetUint64(key, value)
}

func (st store) Get(key []byte) ([]byte, error) {
	if value, _ := st.InmemStore.Get(key); value != nil {
		return value, nil
	}
	return nil, errors.New("not found")
}

type snapshotStore struct {
	*raft.InmemSnapshotStore
	s *server
}

func (st snapshotStore) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, confIndex uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	st.s.note("Create %d", index)
	k, err := st.InmemSnapshotStore.Create(v, index, term, c, confIndex, t)
	return sink{k, st.s}, err
}

func (st snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	st.s.note("Open")
	return st.InmemSnapshotStore.Open(id)
}

type sink struct {
	raft.SnapshotSink
	s *server
}

func (k sink) Close() error { k.s.note("Close"); return k.SnapshotSink.Close() }

// machine is the state machine, and its snapshot.
type machine struct{ s *server }

func (m machine) Apply(l *raft.Log) any { m.s.note("Apply %d", l.Index); return nil }

func (m machine) ApplyBatch(logs []*raft.Log) []any {
	if h := m.s.hook().apply; h != nil {
		h()
	}
	if len(logs) == 0 {
		m.s.note("ApplyBatch of nothing")
	}
	for _, l := range logs {
		m.s.note("ApplyBatch %d %v", l.Index, l.Type)
	}
	return make([]any, len(logs))
}

func (m machine) Snapshot() (raft.FSMSnapshot, error) {
	m.s.note("Snapshot")
	if h := m.s.hook().snapshot; h != nil {
		h()
	}
	return m, nil
}

func (m machine) Persist(k raft.SnapshotSink) error {
	m.s.note("Persist into %T", k)
	return nil
}

func (m machine) Release() {}

func (m machine) Restore(io.ReadCloser) error {
	m.s.note("Restore")
	if h := m.s.hook().restore; h != nil {
		return h()
	}
	return nil
}

// wire is the transport. Like ours, it has pre-votes, no pipeline and no fast path for heartbeats.
type wire struct{ s *server }

func (w wire) Consumer() <-chan raft.RPC                               { return w.s.requests }
func (w wire) LocalAddr() raft.ServerAddress                           { return "a" }
func (w wire) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }
func (w wire) DecodePeer(b []byte) raft.ServerAddress                  { return raft.ServerAddress(b) }
func (w wire) SetHeartbeatHandler(func(raft.RPC))                      {}

func (w wire) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (w wire) AppendEntries(
	to raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	*resp = raft.AppendEntriesResponse{Term: req.Term, Success: true}
	if h := w.s.hook().send; h != nil {
		return h(to, req, resp)
	}
	return nil
}

func (w wire) RequestVote(
	_ raft.ServerID, _ raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	w.s.note("RequestVote, transfer %v", req.LeadershipTransfer)
	*resp = raft.RequestVoteResponse{Term: req.Term, Granted: true}
	return nil
}

func (w wire) RequestPreVote(
	_ raft.ServerID, _ raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	w.s.note("RequestPreVote")
	if h := w.s.hook().preVote; h != nil {
		return h()
	}
	*resp = raft.RequestPreVoteResponse{Term: req.Term, Granted: true}
	return nil
}

func (w wire) InstallSnapshot(
	to raft.ServerID, _ raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	_ io.Reader,
) error {
	w.s.note("InstallSnapshot %s %d", to, req.LastLogIndex)
	*resp = raft.InstallSnapshotResponse{Term: req.Term, Success: true}
	return nil
}

func (w wire) TimeoutNow(raft.ServerID, raft.ServerAddress, *raft.TimeoutNowRequest, *raft.TimeoutNowResponse) error {
	return nil
}
