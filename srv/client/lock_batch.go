package client

import (
	"context"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// change has c done: with the changes of other callers if a call is under way, else by alone, which is also how a refusal gets its reason.
func (l *Lock) change(ctx context.Context, c *command.LockChange, alone func() (*command.LockOutcome, error)) (*command.LockOutcome, error) {
	replacement, continues := replacementOf(ctx).step()
	g, err := l.c.Group(LockGroup)
	if err != nil {
		return nil, err
	}
	bytes, encodes := len(c.Put.GetValue()), true
	for _, text := range []string{c.Put.GetPath(), c.Put.GetGuard().GetPath(), c.Acquire.GetPath(), c.Acquire.GetCommand(), c.Release.GetPath()} {
		bytes, encodes = bytes+len(text), encodes && utf8.ValidString(text) // one that does not would fail all that travel with it
	}
	if bytes > convoyPutBytes || !encodes || !dc.FenceOf(ctx).IsZero() || l.c.cfg.LockBatches() != nil {
		return alone()
	}
	with := convoyKeyOf(ctx, 0, g)
	with.continues = continues
	return l.changes.ask(ctx, l.c, with, step[command.LockChange]{c, replacement}, bytes, alone)
}

// sendChanges goes on as long as somebody is aboard: an acquisition must be settled, however long that takes.
func (l *Lock) sendChanges(ctx context.Context, _ convoyKey, changes func() []step[command.LockChange]) ([]*command.LockOutcome, error) {
	ctx, cancel := context.WithTimeout(withOwnKeys(ctx), forEver)
	defer cancel()
	var attempts novelty
	res, err := lockCall(ctx, l, true, func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*command.LockResult, error) {
		all, replacements := splitSteps(changes())
		for i, c := range all {
			switch {
			case c == nil:
				all[i] = &command.LockChange{}
			case c.Put != nil:
				l.c.shortLeases.GiveUp(h.Seq, 0, c.Put.Path)
			case c.Release.GetEphemeral():
				l.c.shortLeases.GiveUp(h.Seq, 0, c.Release.Path)
			}
		}
		res, err := c.Batch(ctx, &dcpb.LockBatchRequest{
			Header: h, Batch: &command.LockBatch{Changes: all}, Replacements: replacements,
		})
		return res, attempts.ended(err)
	})
	if dc.KindOf(err) == dc.Unsupported {
		return nil, nil
	}
	outcomes := make([]*command.LockOutcome, len(res.GetOutcomes()))
	for i, o := range res.GetOutcomes() {
		if o.Done {
			outcomes[i] = o
		}
	}
	return outcomes, err
}
