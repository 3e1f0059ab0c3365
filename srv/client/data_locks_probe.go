package client

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// No call says that a lock is held unless its holder is known to be alive (docs/design/locks.md#dead-holders).

// confirmTimeout outlasts the session of a node that has died during a planned restart.
const confirmTimeout = dc.RestartHold + file.LockExpiry

// confirmUninterrupted covers the wait after a live holder on this node has closed one of its descriptors. A signal must
// not turn that refusal into EINTR.
const confirmUninterrupted = 200 * time.Millisecond

var errUnconfirmed = errors.New("its holder may have ended, and the holder's node has neither confirmed nor released it")

// SetLockHolders names a function that tells whether the holder of one of this node's locks has ended or may be about
// to release it. waited is how long the rival has been waiting for an answer. The function must not block.
func (d *Data) SetLockHolders(ending func(held file.Lock, waited time.Duration) bool) {
	d.locks.mu.Lock()
	defer d.locks.mu.Unlock()
	d.locks.ending = ending
}

type lockWaitedKey struct{}

// lockWaited is how long untilConfirmed had been asking when it made ctx.
func lockWaited(ctx context.Context) time.Duration {
	waited, _ := ctx.Value(lockWaitedKey{}).(time.Duration)
	return waited
}

// untilConfirmed repeats ask while it returns errUnconfirmed.
func untilConfirmed(ctx context.Context, ino file.Ino, ask func(context.Context) error) error {
	err := ask(ctx)
	began, delay := time.Now(), retry.Backoff{First: 200 * time.Microsecond, Max: 50 * time.Millisecond}
	for errors.Is(err, errUnconfirmed) {
		if time.Since(began) > confirmTimeout {
			return dc.Errorf(dc.Unavailable, "lock", ino.String(), "%w", err)
		}
		if time.Since(began) < confirmUninterrupted {
			delay.Wait(context.WithoutCancel(ctx))
		} else if !delay.Wait(ctx) {
			return dc.Errorf(dc.KindOf(ctx.Err()), "lock", ino.String(), "%w: %w", err, ctx.Err())
		}
		err = ask(context.WithValue(ctx, lockWaitedKey{}, time.Since(began)))
	}
	return err
}

// confirms tells that processes of this node are in the way of wanted, and that all of them are alive.
func (k *fileLocks) confirms(wanted file.Lock, waited time.Duration) bool {
	var holders []file.Lock
	resumed := true
	k.mu.Lock()
	if f := k.fileLocked(wanted.Ino); f != nil {
		for _, h := range f.held {
			if h.Conflicts(wanted) {
				holders = append(holders, h)
				resumed = resumed && !f.s.unclaimed[allOf(h)]
			}
		}
	}
	ending := k.ending
	k.mu.Unlock()
	// Holds comes last, since ending knows nothing of a holder that has gone meanwhile.
	gone := func(h file.Lock) bool { return ending != nil && ending(h, waited) || !k.d.Holds(h) }
	return len(holders) > 0 && resumed && !slices.ContainsFunc(holders, gone)
}

// answer returns the numbers of the probes that this node confirms, and of the others.
func (k *fileLocks) answer(probes []*dcpb.DataLockProbe) (confirmed, denied []uint64) {
	for _, p := range probes {
		wanted := lockOf(p.Wanted)
		wanted.Session = math.MaxUint64 // not this node's, whose owners may have the same numbers
		if k.confirms(wanted, time.Duration(p.Waited)) {
			confirmed = append(confirmed, p.Number)
		} else {
			denied = append(denied, p.Number)
		}
	}
	return confirmed, denied
}
