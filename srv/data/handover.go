package data

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
)

// handOverTimeout bounds the search for the next leader, which delays the end of a term.
const handOverTimeout = time.Second

// resign ends the term's leases. After a planned change of leader it tells the next one who may still hold some.
func (s *Service) resign(ctx context.Context, r replica.Replica) {
	sessions, complete := s.leases(r.Group()).HandOver()
	succession, ok := r.(replica.Succession)
	if !ok || !complete || s.cfg.HandOver == nil {
		return
	}
	term := succession.HandedOver()
	if term == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handOverTimeout)
	defer cancel()
	if err := s.cfg.HandOver(ctx, r.Group(), term, sessions); err != nil {
		s.cfg.Log.Debug("the next leader waits until this one's leases expire", "group", r.Group(), "err", err)
	}
}

// HandOver takes the holders of leases from the previous leader. It ignores them if another may have led in between.
func (s *Service) HandOver(_ context.Context, q *dcpb.DataHandOverRequest) (*dcpb.DataHandOverReply, error) {
	r, _, err := s.admitTo(dc.VerbAdmin, "hand over", q.Header)
	if err != nil {
		return nil, err
	}
	if succession, ok := r.(replica.Succession); ok {
		s.leases(r.Group()).Inherit(q.Sessions, func() bool { return succession.Term() == dc.Term(q.Term)+1 })
	}
	return &dcpb.DataHandOverReply{}, nil
}
