package node

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dcpb"
)

const (
	historyFile = "history"
	// maxRuns is how many runs a history keeps. Only runs that met a peer count.
	maxRuns = 1024
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A history records which marks this data directory has reached. A peer that knows another mark has met a newer state
// of the node, which the directory lacks. A mark is durable before mark returns it, so a crash never looks like that.
type history struct {
	path   string
	daemon uint64 // the random id of this run

	durable atomic.Pointer[dcpb.History] // replaced, never changed
	// public says that peers may learn this run's marks. A peer that knows one takes every other directory of the node
	// for an old copy, so a run that is refused, or has only suspended replicas, gives out none.
	public atomic.Bool

	writing sync.Mutex // held during a change, including its fsync; readers do not take it
	closed  bool
}

// openHistory reads the history of dir. A damaged one counts as empty, so that peers find the directory out of date.
func openHistory(dir string, log *slog.Logger) (*history, error) {
	h := &history{path: filepath.Join(dir, historyFile), daemon: rand.Uint64() | 1}
	state := &dcpb.History{}
	b, err := os.ReadFile(h.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, dc.Wrap(err, "read history", h.path)
	default:
		if state, err = decodeHistory(b); err != nil {
			log.Error("the node's history is damaged: peers will take the directory for an old copy",
				"path", h.path, "err", err)
			state = &dcpb.History{}
		}
	}
	h.durable.Store(state)
	return h, nil
}

func decodeHistory(b []byte) (*dcpb.History, error) {
	body, ok := checked(b)
	if !ok {
		return nil, errors.New("wrong checksum")
	}
	state := &dcpb.History{}
	return state, proto.Unmarshal(body, state)
}

// withChecksum appends the checksum of b to it.
func withChecksum(b []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// checked undoes withChecksum.
func checked(b []byte) (body []byte, ok bool) {
	end := len(b) - crc32.Size
	if end < 0 {
		return nil, false
	}
	return b[:end], crc32.Checksum(b[:end], castagnoli) == binary.LittleEndian.Uint32(b[end:])
}

// change edits a copy of the history, and makes it current once it is durable. edit says whether it changed anything.
func (h *history) change(edit func(*dcpb.History) bool) error {
	h.writing.Lock()
	defer h.writing.Unlock()
	if h.closed {
		return dc.Errorf(dc.Unavailable, "write history", h.path, "this node is shutting down")
	}
	next := proto.CloneOf(h.durable.Load())
	if !edit(next) {
		return nil
	}
	b, err := proto.Marshal(next)
	if err == nil {
		err = fsync.WriteFile(h.path, withChecksum(b))
	}
	if err != nil {
		return dc.Wrap(err, "write history", h.path)
	}
	h.durable.Store(next)
	return nil
}

// close ends all changes. A late one could overwrite the history of the next daemon on this directory.
func (h *history) close() {
	h.writing.Lock()
	defer h.writing.Unlock()
	h.closed = true
}

// mark gives this run's latest mark; nil before begin.
func (h *history) mark() *dcpb.Mark { return h.markIn(h.durable.Load()) }

// publicMark gives the mark that peers are told, or nil.
func (h *history) publicMark() *dcpb.Mark {
	m := h.mark() // first: rollBack clears public before it begins an epoch
	if !h.public.Load() {
		return nil
	}
	return m
}

func (h *history) markIn(s *dcpb.History) *dcpb.Mark {
	if len(s.Runs) == 0 || s.Runs[len(s.Runs)-1].Daemon != h.daemon {
		return nil
	}
	return s.Runs[len(s.Runs)-1]
}

// begin records this run, unless that is done. It waits for the first peer, so that a copy which is restarted alone any
// number of times does not push the runs that peers know out of its history.
func (h *history) begin() error {
	if h.mark() != nil {
		return nil
	}
	return h.change(func(s *dcpb.History) bool {
		if h.markIn(s) != nil {
			return false
		}
		m := &dcpb.Mark{Epoch: s.Epoch, Run: 1, Daemon: h.daemon}
		if len(s.Runs) > 0 {
			m.Run = s.Runs[len(s.Runs)-1].Run + 1
		}
		s.Runs = append(s.Runs[max(0, len(s.Runs)+1-maxRuns):], m)
		return true
	})
}

// advance moves the mark on, if there is one.
func (h *history) advance() error {
	return h.change(func(s *dcpb.History) bool {
		m := h.markIn(s)
		if m != nil {
			m.Count++
		}
		return m != nil
	})
}

// covers tells whether the directory has everything that the node had at a mark which a peer remembers.
func (h *history) covers(seen *dcpb.Mark) bool {
	s := h.durable.Load()
	switch {
	case seen.GetRun() == 0:
		return true
	case seen.Epoch != s.Epoch:
		return seen.Epoch < s.Epoch // all replicas of earlier epochs were given up
	case len(s.Runs) > 0 && seen.Run < s.Runs[0].Run:
		return true // too long ago to tell
	}
	return slices.ContainsFunc(s.Runs, func(m *dcpb.Mark) bool {
		return m.Daemon == seen.Daemon && m.Count >= seen.Count
	})
}

// rollBack suspends the replicas of groups and begins an epoch after that of seen, in one step.
func (h *history) rollBack(witness dc.NodeID, seen *dcpb.Mark, groups []dc.GroupID) error {
	h.public.Store(false)
	return h.change(func(s *dcpb.History) bool {
		s.Epoch = max(s.Epoch, seen.Epoch) + 1
		s.Runs = []*dcpb.Mark{{Epoch: s.Epoch, Run: 1, Daemon: h.daemon}}
		s.FoundMs, s.Witness, s.BlocksUnchecked = time.Now().UnixMilli(), uint64(witness), true
		for _, g := range groups {
			s.Suspended = append(s.Suspended, uint64(g))
		}
		slices.Sort(s.Suspended)
		s.Suspended = slices.Compact(s.Suspended)
		return true
	})
}

// suspended tells whether this node's replica of g comes from an old copy.
func (h *history) suspended(g dc.GroupID) bool {
	return slices.Contains(h.durable.Load().Suspended, uint64(g))
}

// release ends the suspension of g.
func (h *history) release(g dc.GroupID) error {
	h.public.Store(true)
	return h.change(func(s *dcpb.History) bool {
		s.Suspended = slices.DeleteFunc(s.Suspended, func(id uint64) bool { return id == uint64(g) })
		return true
	})
}

// laterMark tells whether a comes after b, which may be nil.
func laterMark(a, b *dcpb.Mark) bool {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetRun(), b.GetRun()),
		cmp.Compare(a.GetCount(), b.GetCount())) > 0
}
