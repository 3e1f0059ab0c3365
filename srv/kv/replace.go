package kv

import (
	"context"
	"errors"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// Replace ends a replacement, or records a step of one that has nothing to commit yet.
func (s *Service) Replace(ctx context.Context, r *dcpb.KVReplaceRequest) (*dcpb.KVChangeReply, error) {
	if _, _, err := s.admit("kv.put", r.Header); err != nil {
		return nil, err
	}
	s.replacements.EndAll(r.Ends)
	if r.End {
		s.replacements.End(rowKey(r.Table, r.Key), r.Replacement)
		return &dcpb.KVChangeReply{}, nil
	}
	id, err := s.allowedStep(ctx, r.Header, &command.KVPut{Table: r.Table, Key: r.Key}, r.Replacement)
	if err != nil {
		return nil, err
	}
	t, err := s.admitTerm(ctx, "kv.put", r.Header)
	if err != nil {
		return nil, err
	}
	return &dcpb.KVChangeReply{}, t.gate.Announce(ctx, &gate.Command{
		ID: rpc.RequestID(r.Header), Node: rpc.Principal(r.Header).Node,
		Writes:  []gate.Write{{Key: rowKey(r.Table, r.Key), Replacement: id}},
		Revokes: []leaseID{keyLease(r.Table, r.Key)}, Values: []shortlease.Key{leaseKey(r.Table, r.Key)},
	})
}

// allowedStep returns the replacement that a put is a step of, or 0. Only who may write a row can hold up its readers.
func (s *Service) allowedStep(ctx context.Context, h *dcpb.Header, c *command.KVPut, id uint64) (uint64, error) {
	if id == 0 || !untrusted(h) {
		return id, nil
	}
	err := s.checkStep(ctx, h, c)
	if errors.Is(err, dc.WrongEpoch) {
		return 0, nil // see proposal.check
	}
	return id, err
}

// checkStep waits for a row that a transaction has locked. The put will wait too, and must not succeed unrecorded.
func (s *Service) checkStep(ctx context.Context, h *dcpb.Header, c *command.KVPut) error {
	t := s.leaders.Of(dc.GroupID(h.GetGroup()))
	if err := s.checkChange(ctx, "kv.put", h, c); !errors.Is(err, dc.WrongEpoch) || t == nil {
		return err
	}
	ctx, cancel := gate.WithTimeToAnswer(ctx)
	defer cancel()
	release, err := t.await(ctx, t.queue.enter(using, rowsOf(c.Table, c.Key)))
	if err != nil {
		return err
	}
	defer release()
	return s.checkChange(ctx, "kv.put", h, c)
}

// awaitWriters admits a read, and waits for the replacements of some rows.
func (s *Service) awaitWriters(
	ctx context.Context, h *dcpb.Header, keys func(replace.Key) bool,
) (done func(), err error) {
	r, _, err := s.admit("kv.get", h)
	if err != nil {
		return nil, err
	}
	return s.replacements.AwaitWriters(ctx, r.Group(), keys)
}

// awaitManyWriters is awaitWriters for a scan.
func (s *Service) awaitManyWriters(
	ctx context.Context, h *dcpb.Header, keys func(replace.Key) bool,
) (done func(), err error) {
	r, _, err := s.admit("kv.get", h)
	if err == nil {
		err = s.replacements.Handovers.Leading(r.Group()).Wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	return s.replacements.ReadMany(ctx, keys)
}

func rowKey(table uint64, key []byte) replace.Key {
	return replace.Key{Table: table, Name: string(key)}
}

// checkCondition refuses a condition on a revision while a replica would ignore it. The client has seen the gate
// open, so this node is about to, and the client tries again.
func (s *Service) checkCondition(ifRevision uint64) error {
	if ifRevision == 0 {
		return nil
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return dc.Errorf(dc.Unavailable, "kv.put", "", "%v", err)
	}
	return nil
}

// addsToValue tells whether the result of a put depends on the old value.
func addsToValue(c *command.KVPut) bool {
	return c.How != command.KVHow_KV_HOW_REPLACE && c.How != command.KVHow_KV_HOW_TOUCH
}

// readByScan goes by the prefix alone: to wait for a row outside the other bounds costs only time.
func readByScan(r *dcpb.KVScanRequest) func(replace.Key) bool {
	values, prefix := r.At == 0 && (!r.KeysOnly || r.Match != "" || r.Lookup != nil), string(r.Prefix)
	return func(k replace.Key) bool { return values && k.Table == r.Table && strings.HasPrefix(k.Name, prefix) }
}
