package service

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/internal/auditheld/heldpb"
	"missingos/srv/rpc"
	"missingos/srv/segment"
	"missingos/srv/tree"
)

// This file has other members hold the audit's copies while /dc/data does not take them
// (docs/design/log.md#the-audit).

const (
	heldName = "held" // of the directory in that of the audit
	holders  = 2      // members that get one node's copies

	holdPieceBytes = 256 << 10
	firstHoldRetry = 100 * time.Millisecond
)

// startHandover hands over the lines above the key copied, and all later ones, until stop is called. It begins only
// after tailPause, so a copy that succeeds in time costs nothing more.
func (s *Service) startHandover(ctx context.Context, copied int64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for share := range holders {
		running.Go(func() { s.handOver(ctx, share, copied) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// handOver keeps to one member of a share until that fails, and then begins again with the next.
func (s *Service) handOver(ctx context.Context, share int, copied int64) {
	if !retry.Sleep(ctx, tailPause) {
		return
	}
	backoff := retry.Backoff{First: firstHoldRetry, Max: lastTailRetry}
	for {
		for _, m := range s.candidates(share) {
			h := handover{s: s, to: m.ID, copied: copied, sent: map[string]int64{}}
			for h.holderIsUp() && h.send(ctx) == nil && h.awaitNews(ctx) {
				backoff.Reset()
			}
			if ctx.Err() != nil {
				return
			}
		}
		if !backoff.Wait(ctx) {
			return
		}
	}
}

// candidates returns one share of the other full members. Each node begins elsewhere among them.
func (s *Service) candidates(share int) (members []tree.Member) {
	all := slices.DeleteFunc(s.others(), func(m tree.Member) bool { return m.Worker })
	for i := share; i < len(all); i += holders {
		members = append(members, all[(i+int(s.env.Node))%len(all)])
	}
	return members
}

// A handover is what one member has got.
type handover struct {
	s      *Service
	to     dc.NodeID
	copied int64            // the lines up to this key are in /dc/data
	sent   map[string]int64 // bytes, by the name of the copy
	last   int64            // the key of the last line that was sent
	acts   uint64           // Service.acts before that
}

func (h *handover) holderIsUp() bool {
	m, ok := h.s.env.Directory.Member(h.to)
	return ok && !m.Down && !m.Removed
}

// awaitNews returns when lines are due or the member is down, and false if ctx has ended. Refusals wait as they do for
// a copy, since a flood of them on all nodes must not add to an outage.
func (h *handover) awaitNews(ctx context.Context) bool {
	refusalsDue := time.Now().Add(h.s.refusalPause())
	for retry.Sleep(ctx, tailPause) {
		select {
		case <-h.s.store.Appended(h.last):
			if h.s.acts.Load() != h.acts || !time.Now().Before(refusalsDue) {
				return true
			}
		default:
		}
		if !h.holderIsUp() {
			return true
		}
	}
	return false
}

// send begins with the newest lines, in case the member has no room for all.
func (h *handover) send(ctx context.Context) error {
	h.acts = h.s.acts.Load()
	t, err := h.s.store.Tail()
	if err != nil {
		return err
	}
	h.last = t.Last
	if err := h.sendFile(ctx, t.File, t.Content); err != nil {
		return err
	}
	for _, f := range slices.Backward(h.s.store.Sealed()) {
		if f.End.UnixNano() <= h.copied || h.sent[f.CopyName()] >= f.Size {
			continue
		}
		content, err := os.ReadFile(filepath.Join(h.s.env.Dir, auditName, f.Name))
		if err == nil {
			err = h.sendFile(ctx, f, content)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // retention has removed it
			return err
		}
	}
	return nil
}

func (h *handover) sendFile(ctx context.Context, f segment.File, content []byte) error {
	name, size := f.CopyName(), int64(len(content))
	for h.sent[name] < size {
		off := h.sent[name]
		req := &heldpb.HoldRequest{Name: name, Offset: off, Piece: content[off:min(size, off+holdPieceBytes)]}
		held, err := h.hold(ctx, req)
		if err != nil {
			return err
		}
		h.sent[name] = max(held, 0) // it is less than off if the member has flushed the file meanwhile
	}
	return nil
}

func (h *handover) hold(ctx context.Context, req *heldpb.HoldRequest) (size int64, _ error) {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(h.s.env.Node)), tree.NodeTimeout)
	defer cancel()
	call := func(ctx context.Context, cc grpc.ClientConnInterface, header *dcpb.Header) error {
		req.Header = header
		reply, err := heldpb.NewHolderClient(cc).Hold(ctx, req)
		size = reply.GetSize()
		return err
	}
	err := h.s.env.Fanout.OnNode(ctx, h.to, call)
	return size, err
}

// holder serves other nodes for the audit s.
type holder struct {
	heldpb.UnimplementedHolderServer
	s *Service
}

// Hold files a copy under its sender's name. As in package stash, a worker may not write those of an earlier node of
// that name.
func (h holder) Hold(_ context.Context, req *heldpb.HoldRequest) (*heldpb.HoldReply, error) {
	s, who := h.s, rpc.Principal(req.Header)
	from, known := s.env.Directory.Member(who.Node)
	f, isCopy := segment.ParseCopyName(req.Name)
	switch {
	case s.env.Worker:
		return nil, dc.Errorf(dc.Unsupported, "hold", "", "only full members hold the audit of other nodes")
	case !known:
		return nil, dc.Errorf(dc.Unavailable, "hold", "", "this member does not know node %s yet", who.Node)
	case !isCopy:
		return nil, dc.Errorf(dc.Invalid, "hold", "", "the name is not that of a copy")
	case !who.Daemon() || from.Removed || from.Worker && f.End.Unix() < s.joined(from.ID).Unix():
		return nil, dc.Errorf(dc.Denied, "hold", "", "only a node's daemon may hand over its audit, and only its own")
	}
	size, err := s.holding.Put(from.Name, f, req.Offset, req.Piece)
	return &heldpb.HoldReply{Size: size}, err
}

// flushHeld waits before each attempt. /dc/data has just failed the sender, which is itself still trying.
func (s *Service) flushHeld(ctx context.Context) {
	for {
		select {
		case <-s.holding.Added():
		case <-ctx.Done():
			return
		}
		backoff := retry.Backoff{First: lastTailRetry / 4, Max: lastTailRetry}
		for backoff.Wait(ctx) {
			err := s.holding.Flush(ctx, s.archive)
			unattended.Archive.Report(ctx, s.env.Log, "copy the lines of other nodes' audits to /dc/data", err)
			if err == nil {
				break
			}
		}
	}
}
