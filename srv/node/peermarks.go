package node

import (
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dcpb"
)

const (
	peerMarksFile = "peers"
	// A slot has the node's id, the four numbers of its mark and a checksum. Its size divides that of a sector.
	markSlotBytes = 64
	markBytes     = 5*8 + 4
)

// peerMarks remembers the latest mark of every node that this one has met. The file has a slot for each node id, so an
// update costs one small write whatever the size of the cluster. A damaged slot counts as empty: it accuses nobody.
type peerMarks struct {
	file     *os.File
	log      *slog.Logger
	unsynced atomic.Bool

	mu    sync.Mutex
	marks map[dc.NodeID]*dcpb.Mark // slots that were read; nil for an empty one
}

func openPeerMarks(dir string, log *slog.Logger) (*peerMarks, error) {
	path := filepath.Join(dir, peerMarksFile)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, dc.Wrap(err, "open marks", path)
	}
	if err := fsync.Path(dir); err != nil {
		return nil, errors.Join(dc.Wrap(err, "open marks", path), f.Close())
	}
	return &peerMarks{file: f, log: log, marks: map[dc.NodeID]*dcpb.Mark{}}, nil
}

// latest gives the latest known mark of n, or nil.
func (p *peerMarks) latest(n dc.NodeID) *dcpb.Mark {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latestLocked(n)
}

func (p *peerMarks) latestLocked(n dc.NodeID) *dcpb.Mark {
	if m, ok := p.marks[n]; ok {
		return m
	}
	slot := make([]byte, markBytes)
	_, err := p.file.ReadAt(slot, int64(n)*markSlotBytes)
	m := decodeMarkSlot(n, slot)
	used := slices.ContainsFunc(slot, func(b byte) bool { return b != 0 })
	if m == nil && (used || err != nil && !errors.Is(err, io.EOF)) {
		p.log.Warn("the stored mark of a peer is damaged and is ignored", "peer", n.String(), "path", p.file.Name())
	}
	p.marks[n] = m
	return m
}

// remember stores m if it is later than what is known of n. It survives a power cut only after sync.
func (p *peerMarks) remember(n dc.NodeID, m *dcpb.Mark) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !laterMark(m, p.latestLocked(n)) {
		return
	}
	p.marks[n] = m
	if _, err := p.file.WriteAt(encodeMarkSlot(n, m), int64(n)*markSlotBytes); err != nil {
		p.log.Warn("cannot store the mark of a peer", "peer", n.String(), "err", err)
	}
	p.unsynced.Store(true)
}

// sync makes the marks durable. It does nothing if none has changed.
func (p *peerMarks) sync() error {
	if !p.unsynced.Swap(false) {
		return nil
	}
	return p.file.Sync()
}

func (p *peerMarks) close() error { return errors.Join(p.sync(), p.file.Close()) }

func encodeMarkSlot(n dc.NodeID, m *dcpb.Mark) (slot []byte) {
	for _, v := range []uint64{uint64(n), m.Epoch, m.Run, m.Daemon, m.Count} {
		slot = binary.LittleEndian.AppendUint64(slot, v)
	}
	return withChecksum(slot)
}

// decodeMarkSlot gives nil unless slot holds a mark of n.
func decodeMarkSlot(n dc.NodeID, slot []byte) *dcpb.Mark {
	body, ok := checked(slot)
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(body[8*i:]) }
	if !ok || len(slot) != markBytes || field(0) != uint64(n) {
		return nil
	}
	return &dcpb.Mark{Epoch: field(1), Run: field(2), Daemon: field(3), Count: field(4)}
}
