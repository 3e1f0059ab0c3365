package datatest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/erasure"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	machine "missingos/storage/machine/data"
)

// HollowBlockBytes is the size of every block of a [Hollow], or after [Hollow.Code] of every piece.
const HollowBlockBytes = dc.MiB

// HollowConfig describes a [Hollow].
type HollowConfig struct {
	Members []data.Member
	Rate    int64 // as in data.CareConfig
	// Have and Fetch, if set, are called when a node is asked for blocks or told to fetch some. They may block or fail.
	Have  func(ctx context.Context, node dc.NodeID, ids []file.BlockID) error
	Fetch func(ctx context.Context, node dc.NodeID, blocks []file.Fetch) error
	// FetchOne, if set, gives the result for each block of a call to fetch that succeeds.
	FetchOne func(node dc.NodeID, block file.Fetch) error
	// Lost, if set, tells whether a node lacks a block.
	Lost func(node dc.NodeID, id file.BlockID) bool
}

// A Hollow is one data group, with the real state machine and replication manager, whose nodes store nothing: each
// claims to have every block that it is asked for. The manager does not run until [Hollow.Elect].
type Hollow struct {
	Group *replica.Memory
	Polls atomic.Int64 // how often a node was asked for its space

	cfg     HollowConfig
	service *data.Service
	files   int
	code    file.Code
	caring  atomic.Bool

	mu      sync.Mutex
	history []data.Member // the first members, then each change
}

// HollowMember is a node that is up and has room.
func HollowMember(n dc.NodeID) data.Member {
	return data.Member{Node: n, Up: true, Store: file.Store{Free: 1 << 50}, HasStore: true}
}

// NewHollow makes the group. The caller must close it with Group.Close.
func NewHollow(cfg HollowConfig) *Hollow {
	h := &Hollow{cfg: cfg, history: slices.Clone(cfg.Members)}
	stores := hollowStores{h}
	care := data.CareConfig{Stores: stores, Watch: h.watch, Rate: cfg.Rate}
	h.service = data.New(data.Config{Deleter: stores, Care: care})
	kind := h.service.Kind()
	lead := kind.Lead
	kind.Lead = func(ctx context.Context, r replica.Replica) {
		if h.caring.Load() {
			lead(ctx, r)
		}
	}
	h.Group = replica.NewMemory(Group, kind)
	h.service.SetReplicas(h.Group)
	return h
}

// Elect ends the present leader's term and starts another, with a replication manager.
func (h *Hollow) Elect() {
	h.Group.Resign()
	h.caring.Store(true)
	h.Group.Lead()
}

// Say changes a member, as meta would report it.
func (h *Hollow) Say(m data.Member) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.history = append(h.history, m)
}

func (h *Hollow) watch() func(context.Context) ([]data.Member, error) {
	seen := 0
	return func(context.Context) (changed []data.Member, _ error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		met := map[dc.NodeID]bool{}
		for _, m := range slices.Backward(h.history[seen:]) {
			if !met[m.Node] {
				met[m.Node], changed = true, append(changed, m)
			}
		}
		seen = len(h.history)
		return changed, nil
	}
}

// Code asks for a code with up to four data pieces, at once. It must come before [Hollow.Commit] and [Hollow.Elect].
func (h *Hollow) Code(code file.Code) error {
	h.code = code
	settings := machine.StoredSettings(file.Settings{Coding: file.NewCoding(code, 0)})
	op := &command.DataConfigure{Ino: uint64(file.Root), Settings: settings}
	_, err := h.propose(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: op}})
	return err
}

func (h *Hollow) blockBytes() int { return max(h.code.Data(), 1) * HollowBlockBytes }

// Commit makes files of n blocks in all. place gives the id and the nodes of each.
func (h *Hollow) Commit(n int, place func(i int) (file.BlockID, []dc.NodeID)) error {
	const perFile = 1000
	size := int64(h.blockBytes())
	for first := 0; first < n; first += perFile {
		h.files++
		f, err := h.propose(&command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{
			Parent: uint64(file.Root), Name: fmt.Append(nil, h.files), Mode: file.Regular | 0o644,
		}}})
		if err != nil {
			return err
		}
		c := &command.DataCommit{Ino: f.Inode.Ino}
		for i := range min(perFile, n-first) {
			id, nodes := place(first + i)
			l := &command.DataLocation{Block: id.Bytes(), Size: uint32(size), Nodes: dc.ConvertIDs[uint64](nodes)}
			piece := &command.DataPiece{Off: int64(i) * size, Len: size, Block: l.Block}
			c.Blocks, c.Pieces = append(c.Blocks, l), append(c.Pieces, piece)
		}
		if _, err := h.propose(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}}); err != nil {
			return err
		}
	}
	return nil
}

func (h *Hollow) propose(c *command.DataCommand) (*command.DataResult, error) {
	c.Version, c.Caller = machine.Version, &command.DataCaller{}
	out, err := h.Group.Propose(context.Background(), h.Group.NewID(), command.Append(nil, c))
	if err != nil {
		return nil, err
	}
	res := &command.DataResult{}
	return res, command.Unmarshal(out, res)
}

// Holders gives the nodes that a block's row names.
func (h *Hollow) Holders(id file.BlockID) (nodes []dc.NodeID) {
	_ = h.Group.Local(func(rd storage.Reader) error {
		row, _ := machine.Held(rd, id)
		nodes = row.Nodes
		return nil
	})
	return nodes
}

// Status is what the replication manager reports; nil while there is none.
func (h *Hollow) Status() *dcpb.DataCareReply {
	out, _ := h.service.Care(context.Background(), &dcpb.DataCareRequest{Header: Header(Group, 1)})
	return out
}

// ReportLoss says that a node has lost a disk.
func (h *Hollow) ReportLoss(n dc.NodeID) error {
	_, err := h.service.Care(context.Background(), &dcpb.DataCareRequest{Header: Header(Group, n), Lost: true})
	return err
}

// LastCopy takes one step of the search for a block that only node n has.
func (h *Hollow) LastCopy(n dc.NodeID, unusable ...uint64) (*dcpb.DataLastCopyReply, error) {
	q := &dcpb.DataLastCopyRequest{Header: Header(Group, 1), Node: uint64(n), Unusable: unusable}
	return h.service.LastCopy(context.Background(), q)
}

// Header is that of a request of node n's daemon to group g.
func Header(g dc.GroupID, n dc.NodeID) *dcpb.Header {
	return &dcpb.Header{Group: uint64(g), Principal: &dcpb.Principal{Node: uint64(n)}}
}

type hollowStores struct{ h *Hollow }

func (s hollowStores) HaveBlocks(ctx context.Context, n dc.NodeID, ids []file.BlockID) ([]uint32, error) {
	if have := s.h.cfg.Have; have != nil {
		if err := have(ctx, n, ids); err != nil {
			return nil, err
		}
	}
	sizes := make([]uint32, len(ids))
	for i, id := range ids {
		if lost := s.h.cfg.Lost; lost == nil || !lost(n, id) {
			code, _ := id.Piece()
			sizes[i] = uint32(erasure.RecordBytes(file.Holder{Code: code}, s.h.blockBytes()))
		}
	}
	return sizes, nil
}

func (s hollowStores) FetchBlocks(ctx context.Context, n dc.NodeID, blocks []file.Fetch) ([]error, error) {
	if fetch := s.h.cfg.Fetch; fetch != nil {
		if err := fetch(ctx, n, blocks); err != nil {
			return nil, err
		}
	}
	each := make([]error, len(blocks))
	if fetch := s.h.cfg.FetchOne; fetch != nil {
		for i, b := range blocks {
			each[i] = fetch(n, b)
		}
	}
	return each, nil
}

func (hollowStores) VerifyBlocks(_ context.Context, _ dc.NodeID, ids []file.BlockID) ([]error, error) {
	return make([]error, len(ids)), nil
}

func (s hollowStores) StoreSpace(context.Context, dc.NodeID) (file.Store, error) {
	s.h.Polls.Add(1)
	return HollowMember(0).Store, nil
}

func (hollowStores) DeleteBlocks(context.Context, dc.NodeID, []file.BlockID) error { return nil }
