package address

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/storage/command"
)

const (
	// unfitGrace is how long a holder may lack an endpoint or its service's task before the address leaves it. A move
	// ends all connections, which a start or an update of one endpoint is not worth.
	unfitGrace = 10 * time.Second
	// listenGrace is how long a new address waits for all members to listen at it, so that any of them can get it.
	listenGrace = 5 * time.Second
	// silentAfter is when a holder counts as silent in the status.
	silentAfter = 3 * renewEvery
	// The pause after a step that has not reached its goal.
	firstPause, maxPause = 100 * time.Millisecond, 3 * time.Second
	stepTimeout          = 5 * time.Second
)

// A placement is the leader's state of one address.
type placement struct {
	turn  chan struct{} // holds a token while somebody chooses a holder
	woken chan struct{}

	// term.mu guards the rest.
	record *command.MetaAddress
	lease
	running, gone bool
	holderDrains  bool             // as the map had it at the last look
	service       *dcpb.SvcService // nil while it is not known
	noHolder      string           // why the last choice has found none
}

func (p *placement) holder() dc.NodeID { return dc.NodeID(p.record.Holder) }

// held tells whether the holder has the address, and is to keep it.
func (p *placement) held(now time.Time) bool {
	return !p.revoking && p.report.GetHeld() && (now.Sub(p.heard) < silentAfter || p.record.LongLease != 0)
}

// snapshot gives a copy, by which a step decides.
func (t *term) snapshot(p *placement) placement {
	t.mu.Lock()
	defer t.mu.Unlock()
	return *p
}

// takeTurn returns false if ctx ends first.
func (p *placement) takeTurn(ctx context.Context) bool {
	select {
	case p.turn <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *placement) endTurn() { <-p.turn }

// place keeps one address on a fit node until it is removed or ctx ends.
func (t *term) place(ctx context.Context, p *placement) {
	ctx, cancel := context.WithCancel(ctx) // which also ends the alert
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	followed, unfollow := "", func() {}
	backoff := retry.Backoff{First: firstPause, Max: maxPause, Factor: 1.5}
	for seen := t.snapshot(p); !seen.gone && p.takeTurn(ctx); seen = t.snapshot(p) {
		if seen.record.Service != followed {
			unfollow()
			followed, unfollow = seen.record.Service, t.followService(ctx, p, seen.record.Service, &following)
		}
		attempt, endAttempt := context.WithTimeout(ctx, stepTimeout)
		due, settled := t.step(attempt, p)
		endAttempt()
		p.endTurn()
		t.alert(ctx, p)
		pause := time.Until(due)
		if settled {
			backoff.Reset()
		} else if next := backoff.Next(); due.IsZero() || next < pause {
			pause = next
		}
		select {
		case <-p.woken:
			backoff.Reset()
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// followService keeps p.service up to date until stop is called.
func (t *term) followService(ctx context.Context, p *placement, name string, owner *sync.WaitGroup) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	set := func(s *dcpb.SvcService) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if ctx.Err() == nil {
			p.service = s
			t.wakeLocked(p)
		}
	}
	set(nil)
	if name != "" {
		owner.Go(func() { t.Services.Subscribe(ctx, name, set) })
	}
	return stop
}

// step does what an address needs next. due is when the next step is needed at the latest, or zero. settled says that
// none is needed before then, unless the placement changes.
func (t *term) step(ctx context.Context, p *placement) (due time.Time, settled bool) {
	t.mu.Lock()
	now := time.Now()
	free := !now.Before(p.leaseEnd())
	if free && p.holder() != 0 || p.record.Removing {
		p.revoking = true // in the same critical section, so that no renewal comes between
	}
	seen := *p
	t.mu.Unlock()
	switch {
	case free:
		t.assign(ctx, p, seen)
		return time.Time{}, false
	case seen.holder() == 0: // after a recovery
		return seen.leaseEnd(), false
	case seen.revoking || seen.report == nil:
		t.Members.Wake(ctx, seen.holder())
		return seen.leaseEnd(), false
	case seen.record.LongLease != 0 && seen.report.Shortened == seen.record.LongLease:
		_ = t.propose(ctx, t.replica.NewID(), &command.MetaChangeAddress{ // a failure is repeated
			Ip: seen.record.Ip, Change: &command.MetaChangeAddress_EndLongLease{EndLongLease: seen.record.LongLease},
		})
		return seen.leaseEnd(), false
	}
	return seen.leaseEnd(), t.review(ctx, p)
}

// assign gives an address that no machine has to the best node, or to none, or deletes it.
func (t *term) assign(ctx context.Context, p *placement, seen placement) {
	target := seen.target
	if seen.record.Removing || seen.record.Withheld {
		target = 0
	} else if target == 0 {
		target = t.chooseFirst(ctx, p, seen)
	}
	if target == 0 && seen.holder() == 0 && seen.record.LongLease == 0 && !seen.record.Removing {
		return
	}
	assignment := &command.MetaAssignAddress{IfEpoch: seen.record.Epoch, Holder: uint64(target)}
	if target != 0 && seen.service != nil && !seen.service.Gone {
		assignment.ServiceUid = &seen.service.Uid
	}
	err := t.propose(ctx, t.replica.NewID(), &command.MetaChangeAddress{
		Ip: seen.record.Ip, Change: &command.MetaChangeAddress_Assign{Assign: assignment},
	})
	if err != nil {
		_ = t.replica.View(ctx, t.read) // it may have been committed; if not, the next step repeats it
		return
	}
	t.Log.Info("address assigned", "address", seen.record.Ip, "from", seen.holder(), "node", target)
}

// chooseFirst chooses the holder of a free address. It notes the reason if there is none.
func (t *term) chooseFirst(ctx context.Context, p *placement, seen placement) dc.NodeID {
	t.mu.Lock()
	probe, young := pb.CheckRequest_PROBE_FREE, time.Since(t.addedAt[seen.record.Ip]) < listenGrace
	t.mu.Unlock()
	if young || seen.released {
		probe = pb.CheckRequest_PROBE_UNSPECIFIED
	}
	nodes, why := t.eligible(seen)
	// A holder that has let its lease end would only delay the answers. It is asked again once it is not the holder.
	all, unusable := t.survey(ctx, without(nodes, seen.holder()), seen.record, probe)
	if why == "" {
		why = unusable
	}
	if young && slices.ContainsFunc(all, func(c candidate) bool { return len(c.Unready) > 0 }) {
		all, why = nil, "the endpoints are not listening at it yet"
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	p.noHolder = why
	if best, ok := t.bestLocked(all); ok {
		p.target, p.noHolder = best.ID, ""
	}
	return p.target
}

// review begins a handover if the holder is unfit and another node is fitter. It returns true if the holder is fit.
func (t *term) review(ctx context.Context, p *placement) bool {
	t.mu.Lock()
	member, _ := t.Directory.Member(p.holder())
	fitness, now := p.report.GetFitness(), time.Now()
	own := candidate{Member: member, Fitness: fitness, draining: t.drainingLocked(member)}
	lacksTask := p.service != nil && !slices.Contains(serviceNodes(p.record, p.service), member.Name)
	if !lacksTask && len(fitness.GetUnready()) == 0 || p.record.LongLease != 0 {
		p.unfitSince = time.Time{}
	} else if p.unfitSince.IsZero() {
		p.unfitSince = now
	}
	unfit := !p.unfitSince.IsZero()
	overdue := unfit && now.Sub(p.unfitSince) >= unfitGrace
	seen := *p
	t.mu.Unlock()

	mustLeave := fitness.GetUnusable() != "" || lacksTask && overdue
	lacksTask = lacksTask && (overdue || !fitness.GetTaskRuns())
	if !mustLeave && !lacksTask && !own.draining && !overdue && !fitness.GetRefusing() {
		return !unfit
	}
	nodes, _ := t.eligible(seen)
	others, _ := t.survey(ctx, without(nodes, member.ID), seen.record, pb.CheckRequest_PROBE_UNSPECIFIED)

	t.mu.Lock()
	defer t.mu.Unlock()
	best, found := t.bestLocked(others)
	if p.record.Epoch == seen.record.Epoch && (mustLeave || found && (lacksTask || compareFaults(best, own) < 0)) {
		p.revoking, p.target = true, best.ID
		t.wakeLocked(p)
	}
	return false
}

// serviceNodes names the nodes on which an address' service is ready. Anybody can take the name of a service that has
// ended, so one of another owner does not count.
func serviceNodes(a *command.MetaAddress, s *dcpb.SvcService) (names []string) {
	if a.ServiceUid != nil && *a.ServiceUid != s.GetUid() {
		return nil
	}
	for _, e := range s.GetEndpoints() {
		names = append(names, e.Node)
	}
	return names
}

// problemLocked says why an address does not answer, or what it lacks. It is empty if all is well.
func (t *term) problemLocked(p *placement, now time.Time) string {
	holder, _ := t.Directory.Member(p.holder())
	left := p.leaseEnd().Sub(now).Round(time.Second)
	switch fitness := p.report.GetFitness(); {
	case p.record.Withheld:
		return whyWithheld
	case p.holder() == 0 && left > 0:
		return fmt.Sprintf("a lease from before the recovery may last for another %v", left)
	case p.holder() == 0:
		return p.noHolder
	case !p.held(now) && now.Sub(p.heard) >= silentAfter && left < leaseLength-silentAfter:
		return fmt.Sprintf("%s is silent; its lease ends in %v", holder.Name, max(left, 0))
	case fitness.GetUnusable() != "":
		return holder.Name + ": " + fitness.Unusable
	case p.report.GetHookFailure() != "":
		return fmt.Sprintf("the address hook fails on %s: %s", holder.Name, p.report.HookFailure)
	case len(fitness.GetUnready()) > 0:
		return fmt.Sprintf("not ready on %s: %s", holder.Name, strings.Join(fitness.Unready, ", "))
	case p.service != nil && !slices.Contains(serviceNodes(p.record, p.service), holder.Name):
		return fmt.Sprintf("the service %s is not ready on %s", p.record.Service, holder.Name)
	}
	return ""
}

const whyWithheld = "it comes from a backup; run `dcctl address resume` once the old cluster has stopped"

// alert reports whether the address has a holder. The alert comes when it has had none for some time.
func (t *term) alert(ctx context.Context, p *placement) {
	t.mu.Lock()
	var err error
	if now := time.Now(); !p.held(now) && !p.record.Removing {
		err = errors.New(t.problemLocked(p, now))
	}
	subject := unattended.Subject{Name: p.record.Ip}
	t.mu.Unlock()
	unattended.Addresses.ReportOn(ctx, t.Log, subject, "find a holder for the address", err)
}
