package data

import (
	"cmp"
	"context"
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/internal/lease"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// admitHolder admits a request about a delegation, which comes from a member's daemon or from a worker.
func (s *Service) admitHolder(ctx context.Context, h *dcpb.Header) (replica.Replica, *term, error) {
	verb, format := dc.VerbAdmin, dc.Format012
	if guard.FromWorker(ctx) {
		verb, format = dc.VerbUse, dc.Format015
	}
	r, _, err := s.admitTo(verb, "write-back", h)
	if err == nil {
		err = s.cfg.Formats.Check(format)
	}
	if err != nil {
		return nil, nil, err
	}
	t, err := s.termOf(r)
	return r, t, err
}

func (s *Service) termOf(r replica.Replica) (*term, error) {
	if t := s.leaders.Of(r.Group()); t != nil {
		return t, nil
	}
	return nil, dc.Errorf(dc.Unavailable, "write-back", "", "this node no longer leads the group")
}

// Delegate gives the calling node the exclusive use of inodes that no other node is using. It recalls nothing.
func (s *Service) Delegate(ctx context.Context, q *dcpb.DataDelegateRequest) (*dcpb.DataDelegateReply, error) {
	r, t, err := s.admitHolder(ctx, q.Header)
	if err != nil {
		return nil, err
	}
	if len(q.Inos) == 0 || len(q.Inos) > file.MaxDelegatedAhead || q.Session == 0 {
		return nil, dc.Errorf(dc.Invalid, "delegate", "", "expected a session and 1 to %d inodes",
			file.MaxDelegatedAhead)
	}
	to := &command.DataDelegation{Id: q.Id, Node: uint64(rpc.Principal(q.Header).Node), Session: q.Session}
	delegate := &command.DataDelegate{To: to, Begin: q.Begin}
	p := &picker{q: q, to: to, holders: &t.holders, leases: s.leases(r.Group())}
	if err := p.leases.AwaitReclaims(ctx); err != nil {
		return nil, err
	}
	if t.holders.isBarred(dc.NodeID(to.Node)) {
		return &dcpb.DataDelegateReply{Refused: q.Inos[0], RetryMs: uint32(sharedLeast.Milliseconds())}, nil
	}
	var refused file.Ino
	if guard.FromWorker(ctx) {
		if err = addressWorker(ctx, r, q, delegate); err == nil {
			refused, err = s.checkWorker(r, q.Header).firstRefused(ctx, q.Inos)
		}
	}
	if err == nil && refused == 0 {
		err = r.Local(func(rd storage.Reader) error { refused = p.pick(rd); return nil })
	}
	if err != nil {
		return nil, err
	}
	if refused != 0 {
		retry := t.holders.sharedFor(refused).Milliseconds()
		return &dcpb.DataDelegateReply{Refused: uint64(refused), RetryMs: uint32(retry)}, nil
	}
	if _, err := t.holders.renew(to.Id, to.User != nil); err != nil {
		return nil, err
	}
	delegate.Inos = p.inos
	// The caller drops its own leases when it has the reply. Revoking them would empty its kernel's cache.
	own := &dcpb.Header{Hold: &dcpb.Hold{Connection: q.Header.GetHold().GetConnection(), Own: p.inos}}
	c := &command.DataCommand{Version: data.WritebackVersion, Op: &command.DataCommand_Delegate{Delegate: delegate}}
	res, err := s.settled(ctx, r, own, c, rpc.RequestID(q.Header))
	if err != nil {
		return nil, err
	}
	return s.delegated(ctx, r, p, res)
}

// delegated makes the reply to a Delegate request whose command has been applied.
func (s *Service) delegated(
	ctx context.Context, r replica.Replica, p *picker, res *command.DataResult,
) (*dcpb.DataDelegateReply, error) {
	for _, ino := range res.Delegated { // the rows show earlier changes too
		if err := cmp.Or(p.leases.Settle(ctx, file.Ino(ino)), p.leases.Lasts()); err != nil {
			return nil, err
		}
	}
	out := &dcpb.DataDelegateReply{Inos: res.Delegated, FirstSeq: res.Delegation.GetFirstSeq()}
	encode := func(rd storage.Reader) (err error) { out.Rows, err = p.rows(rd, out.Inos); return err }
	if p.to.User == nil || res.Delegation == nil {
		return out, r.Local(encode)
	}

	// The result may be that of an earlier request with this id, and until the command others could move the inodes.
	if who := rpc.Principal(p.q.Header); !isUserOf(res.Delegation, who) {
		return nil, errOtherUser(who)
	}
	out.Inos = slices.DeleteFunc(out.Inos, func(ino uint64) bool { return !slices.Contains(p.inos, ino) })
	p.to, out.Id, out.Caller = res.Delegation, res.Delegation.Id, command.Append(nil, res.Delegation.User.Caller)
	refused, err := s.checkWorker(r, p.q.Header).firstRefused(ctx, p.q.Inos)
	if err != nil || refused != 0 || r.Local(encode) != nil {
		out.Inos, out.Rows = nil, nil // an error would keep the id from the worker, which then could not answer a recall
	}
	return out, nil
}

// A picker chooses the inodes for a Delegate request.
type picker struct {
	q       *dcpb.DataDelegateRequest
	to      *command.DataDelegation
	holders *holders
	leases  *lease.Table

	rd          storage.Reader
	share       data.Share
	delegations data.Delegations
	inos        []uint64
	bytes       int // of their rows
	ahead       int // how many more names may be looked at
}

// pick takes the inodes that were asked for, or gives the first that cannot be had. Then it goes on through the tree in
// the order of `rm -r`, which would otherwise cost a command for each directory.
func (p *picker) pick(rd storage.Reader) (refused file.Ino) {
	p.rd, p.share, p.delegations = rd, data.LoadShare(rd), data.LoadDelegations(rd)
	var at *command.DataInode
	for _, ino := range p.q.Inos {
		if at = p.load(ino); at == nil || !p.take(at) {
			return file.Ino(ino)
		}
	}
	p.ahead = int(min(p.q.Ahead, file.MaxDelegatedAhead))
	for ; p.ahead > 0 && at.Settings == nil; p.ahead-- {
		dir := p.load(at.Parent)
		if dir == nil {
			break
		}
		// A worker gets no directory above those that it has asked for, since only their places have been judged.
		if dir.Delegation != p.to.Id && !slices.Contains(p.inos, dir.Ino) && (p.to.User != nil || !p.takeUnasked(dir)) {
			break
		}
		p.descend(dir, string(at.Name))
		at = dir
	}
	return 0
}

func (p *picker) descend(dir *command.DataInode, after string) {
	var children []uint64
	for _, e := range data.Entries(p.rd, file.Ino(dir.Ino), after) {
		if children = append(children, e.Ino); len(children) >= p.ahead {
			break
		}
	}
	for _, ino := range children {
		if p.ahead--; p.ahead < 0 {
			return
		}
		in := p.load(ino)
		if in != nil && in.Settings == nil && p.takeUnasked(in) && in.Mode&file.TypeMask == file.Dir {
			p.descend(in, "")
		}
	}
}

// load gives an inode if it may be delegated to the caller.
func (p *picker) load(n uint64) *command.DataInode {
	ino := file.Ino(n)
	if !p.share.Delegable(ino) || p.holders.sharedFor(ino) > 0 || p.leases.ClaimedByOthers(ino, p.q.Session) {
		return nil
	}
	in, err := data.Inode(p.rd, ino)
	if err != nil || in.Nlink == 0 || data.Fragmented(in) {
		return nil
	}
	if in.Delegation != p.to.Id && p.delegations.Find(in.Delegation) != nil {
		return nil
	}
	if u := p.to.User; u != nil && !data.WorkerMayHold(p.rd, in, u.Caller) {
		return nil
	}
	return in
}

func (p *picker) takeUnasked(in *command.DataInode) bool {
	return in.Delegation != p.to.Id && !p.leases.LeasedToOthers(file.Ino(in.Ino), p.q.Session) && p.take(in)
}

func (p *picker) take(in *command.DataInode) bool {
	_, size := data.CopiedRows(p.rd, in, data.MaxCopiedBytes-p.bytes)
	if p.bytes += size; p.bytes > data.MaxCopiedBytes {
		p.ahead = 0
		return false
	}
	p.inos = append(p.inos, in.Ino)
	return true
}

// rows encodes the inodes once they are delegated. It checks the claims again: one that is granted from now on recalls.
func (p *picker) rows(rd storage.Reader, inos []uint64) ([]byte, error) {
	all := &command.DataRows{}
	for _, n := range inos {
		in, err := data.Inode(rd, file.Ino(n))
		if err != nil || data.Fragmented(in) || p.leases.ClaimedByOthers(file.Ino(n), p.q.Session) ||
			p.to.User != nil && !p.fitsWorker(rd, in) {
			return nil, dc.Errorf(dc.Conflict, "delegate", file.Ino(n).String(), "another node has begun to use it")
		}
		rows, _ := data.CopiedRows(rd, in, math.MaxInt)
		if p.to.User != nil {
			data.RedactForWorker(rows)
		}
		all.Rows = append(all.Rows, rows...)
	}
	return command.Append(nil, all), nil
}

// fitsWorker tells whether an inode that was picked for a worker may still be shown to it.
func (p *picker) fitsWorker(rd storage.Reader, in *command.DataInode) bool {
	held := func(ino uint64) bool { return data.LoadDelegations(rd).Of(rd, file.Ino(ino)).GetId() == p.to.Id }
	return held(in.Ino) && (slices.Contains(p.q.Inos, in.Ino) || held(in.Parent)) &&
		data.WorkerMayHold(rd, in, callerOf(rpc.Principal(p.q.Header)))
}

// WriteBack commits changes that a node has made under a delegation, or ends that.
func (s *Service) WriteBack(ctx context.Context, q *dcpb.DataWriteBackRequest) (*dcpb.DataWriteBackReply, error) {
	r, t, err := s.admitHolder(ctx, q.Header)
	if err != nil {
		return nil, err
	}
	batch, err := decodeBatch(q)
	if err != nil {
		return nil, err
	}
	if guard.FromWorker(ctx) {
		return s.writeBackOfWorker(ctx, r, t, q, batch)
	}
	s.noteOpen(r, q)
	if len(batch.Changes) == 0 {
		return &dcpb.DataWriteBackReply{}, undelegate(ctx, r, batch.Delegation)
	}
	out, err := s.commitBatch(replica.Freeing(ctx), r, q.Header, batch) // its changes have been acknowledged
	if err == nil {
		s.announceMoved(r, q.Header, q.MovedDirs)
	}
	return out, err
}

func decodeBatch(q *dcpb.DataWriteBackRequest) (*command.DataBatch, error) {
	batch := &command.DataBatch{}
	if err := command.Unmarshal(q.Batch, batch); err != nil {
		return nil, dc.Errorf(dc.Invalid, "write-back", "", "decode the batch: %w", err)
	}
	return batch, nil
}

// noteOpen comes before a command after which the open files of a request could be purged.
func (s *Service) noteOpen(r replica.Replica, q *dcpb.DataWriteBackRequest) {
	for _, ino := range q.Open {
		s.openFiles(r.Group()).opened(q.Session, q.Opened, file.Ino(ino))
	}
}

func (s *Service) commitBatch(
	ctx context.Context, r replica.Replica, h *dcpb.Header, batch *command.DataBatch,
) (*dcpb.DataWriteBackReply, error) {
	c := &command.DataCommand{Version: data.WritebackVersion, Op: &command.DataCommand_Batch{Batch: batch}}
	c.Format_013 = s.cfg.Formats.Check(dc.Format013) == nil
	s.awaitHold(r)
	res, err := propose(ctx, r, rpc.RequestID(h), c)
	if err != nil {
		return nil, err
	}
	for _, c := range batch.Changes {
		s.noteBlocks(r, c)
	}
	return &dcpb.DataWriteBackReply{Applied: res.Delegation.GetApplied(), Failure: res.Failure}, nil
}

func (s *Service) announceMoved(r replica.Replica, h *dcpb.Header, dirs []uint64) {
	leases := s.leases(r.Group())
	for _, dir := range dirs {
		leases.AnnounceMove(file.Ino(dir), leases.Conn(h.GetHold().GetConnection()))
	}
}

// noteBlocks tells compaction of the blocks that a change of a batch has brought.
func (s *Service) noteBlocks(r replica.Replica, c *command.DataCommand) {
	var blocks []*dcpb.DataLocation
	for _, l := range data.BlocksOf(c) {
		blocks = append(blocks, wireLocation(l))
	}
	if len(blocks) == 0 {
		return
	}
	ino, _ := orderedWithWrites(c)
	_ = r.Local(func(rd storage.Reader) error { // a file that is gone needs no compaction
		in, err := data.Inode(rd, ino)
		if err == nil {
			s.wear(r.Group(), attr(in), max(1, len(c.GetCommit().GetPieces())), blocks...)
		}
		return err
	})
}
