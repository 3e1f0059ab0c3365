package data

import (
	"context"
	"slices"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// leases gives the table of a group.
func (s *Service) leases(g dc.GroupID) *lease.Table {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tables[g]
	if t == nil {
		t = lease.New(s.cfg.Lease)
		s.tables[g] = t
	}
	return t
}

// applying hears what is about to be committed.
func (s *Service) applying(g dc.GroupID, events []any) {
	for _, e := range events {
		switch e := e.(type) {
		case data.Touched:
			s.leases(g).Applying(e.Request, e.Inos)
		case data.Written:
			s.writeLog(g).add(e)
		case data.Wrote:
			if t := s.leaders.Of(g); t != nil {
				t.unsent.hear([]any{e})
			}
		case data.Arrived:
			if t := s.leaders.Of(g); t != nil {
				t.spare(s.cfg.Grace)
				t.recount() // its blocks may be on nodes that died or drain, and came after the round for that
			}
		}
	}
}

// appliedTo hears what has been committed.
func (s *Service) appliedTo(g dc.GroupID, events []any) {
	for _, e := range events {
		switch e.(type) {
		case data.Touched:
			s.leases(g).Applied()
		case storage.Restored:
			s.leases(g).Replaced()
		}
	}
}

// A look is one read, and what its answer is about.
type look struct {
	table *lease.Table
	conn  *lease.Conn // nil: nothing is granted
	since uint64
	inos  []file.Ino
	// offered are inodes that the answer brings unasked. It does not wait for their changes: those are refused, and the caller then drops them.
	offered []file.Ino

	delegations data.Delegations
	withheld    []uint64 // delegated to the caller, who must not keep the answer
	recall      file.Ino // if not 0, the read is repeated once this inode is no longer delegated
}

// about notes that the answer is about inos.
func (l *look) about(inos ...uint64) {
	for _, ino := range inos {
		l.inos = append(l.inos, file.Ino(ino))
	}
}

// tells notes that the answer is about in, unless it has only its number.
func (l *look) tells(in *command.DataInode) {
	if in.Mode != 0 {
		l.about(in.Ino)
	}
}

// grant gives leases of what the answer is about, to a caller who wants them.
func (l *look) grant() *dcpb.DataGrant {
	if l.conn == nil {
		return nil
	}
	refused := l.conn.Grant(l.since, append(l.offered, l.inos...)...)
	return &dcpb.DataGrant{Connection: l.conn.ID, Refused: append(refused, l.withheld...)}
}

// look begins a read.
func (s *Service) look(h *dcpb.Header) *look {
	t := s.leases(dc.GroupID(h.GetGroup()))
	return &look{table: t, conn: t.Conn(h.GetHold().GetConnection()), since: t.Seq()}
}

// fresh gives inodes as they are after a change, with leases, to a caller who wants them.
func (s *Service) fresh(ctx context.Context, r replica.Replica, h *dcpb.Header, out *dcpb.DataAttrReply) {
	hold := h.GetHold()
	l := s.look(h)
	if l.conn == nil {
		return
	}
	l.about(hold.Own...)
	if a := out.Attr; a != nil && !slices.Contains(hold.Own, a.Ino) {
		l.about(a.Ino)
	}
	err := r.Local(func(rd storage.Reader) error {
		share := data.LoadShare(rd)
		l.delegations = data.LoadDelegations(rd)
		for _, ino := range l.inos {
			if in, err := data.Inode(rd, ino); err == nil && share.Free(ino) && l.shown(in) == in {
				out.Fresh = append(out.Fresh, attr(in))
			}
		}
		return nil
	})
	if err == nil {
		err = l.table.Settle(ctx, l.inos...)
	}
	if err != nil {
		out.Fresh = nil // the change itself has been made
		return
	}
	out.Grant = l.grant()
}

// settled proposes c as the request of h, and waits until what it did may be seen.
func (s *Service) settled(ctx context.Context, r replica.Replica, h *dcpb.Header, c *command.DataCommand, id dc.RequestID) (*command.DataResult, error) {
	if err := s.recallFor(ctx, r, c); err != nil {
		return nil, err
	}
	s.awaitHold(r)
	t := s.leases(r.Group())
	hold := h.GetHold()
	req := t.Begin(t.Conn(hold.GetConnection()), hold.GetOwn())
	defer t.End(req)
	c.Request = req.ID
	res, err := propose(ctx, r, id, c)
	if wait := t.SettleRequest(ctx, req); wait != nil && err == nil {
		err = wait
	}
	if err == nil {
		err = t.Lasts()
	}
	return res, err
}

// Leases serves a node's connection.
func (s *Service) Leases(stream grpc.BidiStreamingServer[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	r, _, err := s.admit("lease", first.Header)
	if err != nil {
		return err
	}
	if s.cfg.Leases != nil {
		if err := s.cfg.Leases(); err != nil {
			return err
		}
	}
	open := s.openFiles(r.Group())
	conn, err := s.leases(r.Group()).Connect(first.Session, first.Replaces, func(c *lease.Conn, inos []file.Ino) {
		for _, ino := range inos { // it may have opened them, and cannot say so
			open.opened(c.Session, 0, ino)
		}
	})
	if err != nil {
		return err
	}
	if first.End {
		conn.End()
		return nil
	}
	v := &leaseStream{conn: conn, open: open}
	served := &lease.Stream{RPC: stream, Conn: conn, Replica: r, Heard: v.heard, Kicked: v.sendRecalls}
	v.send = served.Send
	return served.Serve()
}

// A leaseStream is what a stream of leases carries for files alone: claims and open files.
type leaseStream struct {
	conn *lease.Conn
	open *opens
	send func(*dcpb.DataLeasesReply) error
}

func (v *leaseStream) heard(m *dcpb.DataLeasesRequest) {
	for _, ino := range m.Open { // noted before a purge can miss it
		v.open.opened(v.conn.Session, m.Opened, file.Ino(ino))
	}
	v.released(m.Released)
}
