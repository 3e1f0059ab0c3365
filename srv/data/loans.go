package data

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	tendEvery = 500 * time.Millisecond
	// recallAfter is how long a loan is left to the leader that asked for it.
	recallAfter = 2 * time.Second
)

// told is the decisions that lenders have, and that are still stored.
type told struct {
	mu    sync.Mutex
	loans map[uint64]bool
}

func (t *told) add(loan uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.loans == nil {
		t.loans = map[uint64]bool{}
	}
	t.loans[loan] = true
}

func (t *told) take() map[uint64]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	loans := t.loans
	t.loans = nil
	return loans
}

// tell gives a lender what was decided about its loan. The caller has waited until the change may be seen.
func (s *Service) tell(ctx context.Context, r replica.Replica, loan uint64) error {
	var decision *command.DataSettle
	if err := r.Local(func(rd storage.Reader) error { decision, _ = data.Decision(rd, loan); return nil }); err != nil || decision == nil {
		return err
	}
	if _, err := s.ask(ctx, int(decision.Lender), settlement(decision)); err != nil {
		return err
	}
	if t := s.leaders.Of(r.Group()); t != nil {
		t.told.add(loan)
	}
	return nil
}

// tendLoans finishes changes across groups that were left unfinished, by whichever leader, for as long as this node leads: decisions go to their lenders, and loans that
// nothing was decided about are recalled.
func (s *Service) tendLoans(ctx context.Context, r replica.Replica, t *term) {
	var clean uint64 // t.applied when there was nothing to tend
	var seen map[uint64]time.Time
	for retry.Sleep(ctx, tendEvery) {
		at := t.applied.Load()
		if at == clean {
			continue
		}
		var err error
		if seen, err = s.tendOnce(ctx, r, t, seen); err == nil && len(seen) == 0 {
			clean = at
		}
		s.report(ctx, r, "finish changes across groups", err)
	}
}

// tendOnce is one round of that. It takes and gives when the loans and decisions that there are were first seen.
func (s *Service) tendOnce(ctx context.Context, r replica.Replica, t *term, before map[uint64]time.Time) (map[uint64]time.Time, error) {
	if told := t.told.take(); len(told) > 0 {
		op := &command.DataCommand_Settled{Settled: &command.DataSettled{Ids: slices.Collect(maps.Keys(told))}}
		if _, err := propose(ctx, r, r.NewID(), &command.DataCommand{Version: data.SpreadVersion, Op: op}); err != nil {
			return before, err
		}
	}
	var loans []*command.DataLoan
	var decided []uint64
	err := r.Local(func(rd storage.Reader) error {
		if share := data.LoadShare(rd); share.Spread() {
			loans, decided = share.Loans, data.Decided(rd)
		}
		return nil
	})
	if err != nil {
		return before, err
	}
	seen := map[uint64]time.Time{}
	older := func(loan uint64, age time.Duration) bool {
		first, ok := before[loan]
		if !ok {
			first = time.Now()
		}
		seen[loan] = first
		return time.Since(first) >= age
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	errs := make([]error, len(loans)+len(decided))
	var wg sync.WaitGroup
	for i, l := range loans {
		if older(l.Id, recallAfter) {
			wg.Go(func() { errs[i] = s.recall(ctx, r, l) })
		}
	}
	for i, loan := range decided {
		if !older(loan, tendEvery) {
			continue
		}
		wg.Go(func() {
			err := s.leases(r.Group()).SettleAll(ctx)
			if err == nil {
				err = s.tell(ctx, r, loan)
			}
			errs[len(loans)+i] = err
		})
	}
	wg.Wait()
	return seen, cmp.Or(errs...)
}

// recall ends a loan if its borrower says that it will never be used. If it has been, the decision comes from there.
func (s *Service) recall(ctx context.Context, r replica.Replica, l *command.DataLoan) error {
	res, err := s.ask(ctx, int(l.Home), &command.DataCommand{Op: &command.DataCommand_Recall{Recall: &command.DataRecall{Id: l.Id, Round: l.Round}}})
	if err != nil || len(res.Decided) > 0 {
		return err
	}
	_, err = propose(ctx, r, r.NewID(), settlement(&command.DataSettle{Id: l.Id}))
	return err
}
