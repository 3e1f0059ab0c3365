package kv

import (
	"context"
	"errors"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// verifyPoll is how often a table's home looks whether all groups have built a unique index.
const verifyPoll = 100 * time.Millisecond

// slowVerifyPoll is for when that waits for an operator.
const slowVerifyPoll = 30 * time.Second

// verifyUnique searches a new unique index for duplicates, at the table's home, and records the result.
func (t *term) verifyUnique(ctx context.Context, table uint64) (againMs int64, err error) {
	record := &command.KVTable{}
	err = t.local(table, func(_ kv.Rows, open *kv.Table) { record = open.Record })
	if record.Reverify && t.cfg.Formats.Check(dc.Format013) == nil {
		return t.in(retryAfter), t.askToVerify(ctx, table, record.Home)
	}
	i := slices.IndexFunc(record.Indexes, kv.Unverified)
	if err != nil || record.Home != 0 || i < 0 {
		if record.Reverify { // until the upgrade is finalized
			againMs = t.in(slowVerifyPoll)
		}
		return againMs, err
	}
	if ix := record.Indexes[i]; !kv.Building(ix) {
		if err = t.verify(ctx, table, ix.Spec); errors.Is(err, dc.TooLarge) { // it cannot hold some row
			_, err = t.do(ctx, &command.KVUniqueStep{Table: table, Index: ix.Spec.Id, Duplicates: new(true)})
		}
	}
	if errors.Is(err, dc.OverQuota) || kv.IndexesOverQuota(record) && kv.Building(record.Indexes[i]) {
		return t.in(slowVerifyPoll), nil // the build has stopped
	}
	if errors.Is(err, dc.Busy) || errors.Is(err, dc.NotFound) { // a member is building it, or it was dropped
		err = nil
	}
	return t.in(verifyPoll), err
}

// askToVerify has the home verify the unique indexes again after a recovery of this group. home is 0 at the home.
func (t *term) askToVerify(ctx context.Context, table, home uint64) error {
	step := &command.KVUniqueStep{Table: table, Reverify: true}
	if home != 0 {
		if _, err := t.carry(ctx, home, step); err != nil {
			return err
		}
	}
	_, err := t.do(ctx, step)
	return err
}

// verify first ends all writes that were checked against an incomplete index. No new duplicate can arise after that.
func (t *term) verify(ctx context.Context, table uint64, spec *command.KVIndexSpec) error {
	peers, err := t.prober()
	if err != nil {
		return err
	}
	step := &command.KVUniqueStep{Table: table, Index: spec.Id}
	if err := t.stepEverywhere(ctx, step); err != nil { // all groups have built it
		return err
	}
	// A transaction that was prepared before the index existed has claimed no values, so checks may have missed them.
	if err := peers.AwaitIntents(ctx, t.r.Group(), table, spec.Name); err != nil {
		return err
	}
	if err := t.stepEverywhere(ctx, step); err != nil { // the verdicts from before are void
		return err
	}
	found, err := peers.HasDuplicates(ctx, t.r.Group(), table, spec)
	if err == nil {
		_, err = t.do(ctx, &command.KVUniqueStep{Table: table, Index: spec.Id, Duplicates: &found})
	}
	return err
}

func (t *term) stepEverywhere(ctx context.Context, step *command.KVUniqueStep) error {
	if _, err := t.do(ctx, step); err != nil {
		return err
	}
	record, err := localRecord(t.r, step.Table)
	for _, g := range record.GetMembers() {
		if err == nil {
			_, err = t.carry(ctx, g, step)
		}
	}
	return err
}
