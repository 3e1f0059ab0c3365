package kv

import (
	"context"
	"errors"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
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
	done, err := s.step(ctx, r.Header, &command.KVPut{Table: r.Table, Key: r.Key}, r.Replacement)
	if err != nil {
		return nil, err
	}
	defer done()
	s.replacements.Truncates(rowKey(r.Table, r.Key), r.Replacement, rpc.Principal(r.Header).Node)
	key := shortlease.Key{Table: r.Table, Name: string(r.Key)}
	s.shortLeases.Await(dc.GroupID(r.Header.GetGroup()), rpc.RequestID(r.Header), key)
	return &dcpb.KVChangeReply{}, s.revokeRow(ctx, r.Header, r.Table, r.Key)
}

// step is the tracker's Step. Only who may write a row can hold up its readers.
func (s *Service) step(ctx context.Context, h *dcpb.Header, c *command.KVPut, id uint64) (done func(), err error) {
	if id != 0 && untrusted(h) {
		if err := s.checkStep(ctx, h, c); errors.Is(err, dc.WrongEpoch) {
			return func() {}, nil // see proposeFor
		} else if err != nil {
			return nil, err
		}
	}
	return s.replacements.Step(ctx, rowKey(c.Table, c.Key), id)
}

// checkStep waits for a row that a transaction has locked. The put will wait too, and must not succeed unrecorded.
func (s *Service) checkStep(ctx context.Context, h *dcpb.Header, c *command.KVPut) error {
	t := s.leaders.Of(dc.GroupID(h.GetGroup()))
	if err := s.checkChange(ctx, "kv.put", h, c); !errors.Is(err, dc.WrongEpoch) || t == nil {
		return err
	}
	release, err := t.await(ctx, t.queue.enter(using, namedBy(c)))
	if err != nil {
		return err
	}
	defer release()
	return s.checkChange(ctx, "kv.put", h, c)
}

// awaitWriters calls read, a method of the tracker, once writers have had time to find a new leader.
func (s *Service) awaitWriters(
	ctx context.Context, h *dcpb.Header,
	read func(context.Context, func(replace.Key) bool) (func(), error), keys func(replace.Key) bool,
) (done func(), err error) {
	r, _, err := s.admit("kv.get", h)
	if err == nil {
		err = s.handovers.Leading(r.Group()).Wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	return read(ctx, keys)
}

// unfinished reports whether a row that the leader has just read may be part of a replacement.
func (s *Service) unfinished(h *dcpb.Header, key replace.Key, mtimeMs int64, since replace.Mark) bool {
	return s.replacements.Unfinished(key, since) || s.handovers.Leading(dc.GroupID(h.GetGroup())).Unfinished(mtimeMs)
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
	if err := s.cfg.Format012.Check(); err != nil {
		return dc.Errorf(dc.Unavailable, "kv.put", "", "%v", err)
	}
	return nil
}

// stepAll records the replacements of a batch. A put that would have to wait loses its key, so that the machine
// refuses it and its client sends it again alone.
func (s *Service) stepAll(r *dcpb.KVPutsRequest) (done func()) {
	puts := r.Puts.Puts
	for i, p := range puts {
		if addsToValue(p) && s.replacements.Truncating(rowKey(r.Puts.Table, p.Key), rpc.Principal(r.Header).Node) {
			puts[i] = &command.KVPut{Owner: p.Owner}
		}
	}
	var steps []func()
	for i, id := range r.Replacements[:min(len(r.Replacements), len(puts))] {
		if done, ok := s.replacements.TryStep(rowKey(r.Puts.Table, puts[i].Key), id); ok {
			steps = append(steps, done)
		} else {
			puts[i] = &command.KVPut{Owner: puts[i].Owner}
		}
	}
	return func() {
		for _, done := range steps {
			done()
		}
	}
}

// addsToValue tells whether the result of a put depends on the old value.
func addsToValue(c *command.KVPut) bool {
	return c.How != command.KVHow_KV_HOW_REPLACE && c.How != command.KVHow_KV_HOW_TOUCH
}

func readByTxn(c *command.KVTxn) func(replace.Key) bool {
	keys := kv.TxnKeys(c)
	return func(k replace.Key) bool {
		return k.Table == c.Table && slices.ContainsFunc(keys, func(key []byte) bool { return string(key) == k.Name })
	}
}

// readByScan goes by the prefix alone: to wait for a row outside the other bounds costs only time.
func readByScan(r *dcpb.KVScanRequest) func(replace.Key) bool {
	values, prefix := r.At == 0 && (!r.KeysOnly || r.Match != "" || r.Lookup != nil), string(r.Prefix)
	return func(k replace.Key) bool { return values && k.Table == r.Table && strings.HasPrefix(k.Name, prefix) }
}
