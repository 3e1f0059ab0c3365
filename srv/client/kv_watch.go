package client

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// KVWatch says which changes to follow: those of keys with Prefix, from revision From on, and of that one after the key After.
type KVWatch struct {
	From          dc.Revision
	After, Prefix string

	checked bool // all groups have come to the revision before From
	lifted  time.Time
}

// Changes gives the next changes by revision and key, and moves w past them. It waits up to two seconds for one. dc.Stale if they are not kept.
//
// A change is given only when no group can have an earlier one any more. So the order is one over the whole table, and a position means the same
// wherever ranges are; the price is that groups in which nothing happens have their revision lifted, by a command each.
func (k *KV) Changes(ctx context.Context, t Descriptor, w *KVWatch) (changes []KVPair, err error) {
	if !w.checked {
		st, err := k.TableStat(ctx, t)
		if err == nil && st.History == 0 {
			err = dc.Errorf(dc.Stale, "kv.watch", t.Name, dc.TableHasNoHistory)
		} else if err == nil && w.From > st.Revision+1 {
			err = notCome("kv.watch", t, w.From-1, st)
		}
		if err != nil {
			return nil, err
		}
		w.checked = true
	}
	err = k.routed(ctx, t, func(l *kvLayout) error {
		shares := sharesOf(l.runs)
		ask := func(ctx context.Context, s kvShare, atOnce bool) (*dcpb.KVChangesReply, error) {
			return kvCall(ctx, k.c.Query, s.group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangesReply, error) {
				return c.Changes(ctx, &dcpb.KVChangesRequest{Header: h, Table: t.ID, From: uint64(w.From), After: []byte(w.After), Prefix: []byte(w.Prefix), Spans: s.spans, AtOnce: atOnce, TablePerm: tablePerm(ctx, t)})
			})
		}
		first, reply, err := firstAnswer(ctx, shares, func(ctx context.Context, s kvShare) (*dcpb.KVChangesReply, error) { return ask(ctx, s, false) })
		if err != nil {
			return err
		}
		replies, err := askAll(shares, func(s kvShare) (*dcpb.KVChangesReply, error) {
			if s.group == shares[first].group {
				return reply, nil
			}
			return ask(ctx, s, true)
		})
		if err != nil {
			return err
		}
		if to := w.liftTo(replies); to != 0 {
			replies, err = askAll(shares, func(s kvShare) (*dcpb.KVChangesReply, error) {
				r := replies[slices.IndexFunc(shares, func(o kvShare) bool { return o.group == s.group })]
				if len(r.After) > 0 || lastRevision(r) >= to {
					return r, nil
				}
				if err := k.advance(ctx, t, []kvShare{s}, dc.Revision(to)); err != nil {
					return nil, err
				}
				return ask(ctx, s, true)
			})
		}
		if err == nil {
			changes = w.take(replies)
		}
		return err
	})
	return changes, err
}

// liftEvery is how often groups are lifted while there is nothing to give. A position that stayed behind with an idle group would fall out of the others' history.
const liftEvery = time.Second

// liftTo gives the revision that groups are to be lifted to; 0: they need not be.
func (w *KVWatch) liftTo(replies []*dcpb.KVChangesReply) (to uint64) {
	news := time.Since(w.lifted) >= liftEvery
	for _, r := range replies {
		to, news = max(to, lastRevision(r)), news || len(r.Changes) > 0 || len(r.After) > 0
	}
	if !news {
		return 0
	}
	w.lifted = time.Now()
	return to
}

// lastRevision is the one that all groups must have come to for all of a reply to be given.
func lastRevision(r *dcpb.KVChangesReply) uint64 {
	if len(r.After) > 0 {
		return r.From
	}
	return r.From - 1
}

// firstAnswer asks all and gives the answer that comes first, and whose it is.
func firstAnswer[Q, A any](ctx context.Context, all []Q, ask func(context.Context, Q) (A, error)) (first int, answer A, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var once sync.Once
	var wg sync.WaitGroup
	for i, q := range all {
		wg.Go(func() {
			a, e := ask(ctx, q)
			once.Do(func() {
				first, answer, err = i, a, e
				cancel()
			})
		})
	}
	wg.Wait()
	return first, answer, err
}

// take moves the watch to where all replies have come, and gives the changes before that.
func (w *KVWatch) take(replies []*dcpb.KVChangesReply) (changes []KVPair) {
	order := func(revA, revB uint64, keyA, keyB []byte) int {
		return cmp.Or(cmp.Compare(revA, revB), dc.CompareKeys(keyA, keyB))
	}
	end := slices.MinFunc(replies, func(a, b *dcpb.KVChangesReply) int { return order(a.From, b.From, a.After, b.After) })
	var all []*dcpb.KVPair
	for _, r := range replies {
		all = append(all, r.Changes...)
	}
	slices.SortFunc(all, func(a, b *dcpb.KVPair) int { return order(a.Revision, b.Revision, a.Key, b.Key) })
	for _, c := range all {
		if order(c.Revision, end.From, c.Key, end.After) <= 0 {
			changes = append(changes, KVPair{Key: string(c.Key), Value: c.Value, Revision: dc.Revision(c.Revision), Deleted: c.Deleted})
		}
	}
	w.From, w.After = dc.Revision(end.From), string(end.After)
	return changes
}
