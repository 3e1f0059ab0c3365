package alerting

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/dcpb"
)

// A ledger has the alerts that are pending or firing, and those that have ended lately. The labels and annotations of
// an alert are replaced, never changed. It is not safe for concurrent use.
type ledger struct {
	now       func() time.Time
	alerts    []*dcpb.AlertingAlert
	changed   int64  // the time of the last change in Unix milliseconds, made unique
	author    uint64 // the evaluator that made it
	lastEvent int64
}

// A finding is the outcome of one evaluation of a rule, or of one look at the built-in alerts.
type finding struct {
	file, rule string
	owner      Owner
	at         time.Time
	// found has the labels, annotations and witnesses of the alerts whose cause is there.
	found               []*dcpb.AlertingAlert
	hold, keepFiringFor time.Duration
	// unknown tells whether an alert that was not found may still have its cause.
	unknown func(*dcpb.AlertingAlert) bool
}

func isOpen(a *dcpb.AlertingAlert) bool   { return a.EndedMs == 0 }
func isFiring(a *dcpb.AlertingAlert) bool { return isOpen(a) && a.FiredMs != 0 }
func keyOf(a *dcpb.AlertingAlert) string  { return string(labels.FromMap(a.Labels).Bytes(nil)) }

// outerLabels are those that readers and receivers see. With the owner among them, a user's alert cannot pass for
// another's, or resolve it.
func outerLabels(a *dcpb.AlertingAlert) map[string]string {
	outer := maps.Clone(a.Labels)
	if !a.Admin {
		if own, ok := outer["owner"]; ok {
			outer["exported_owner"] = own
		}
		outer["owner"] = strconv.FormatUint(uint64(a.Owner), 10)
	}
	return outer
}

// sameToReceivers tells whether two alerts have the same outer labels.
func sameToReceivers(a, b *dcpb.AlertingAlert) bool {
	return a.Admin == b.Admin && (a.Admin || a.Owner == b.Owner) && maps.Equal(a.Labels, b.Labels)
}

func (l *ledger) stamp() int64 {
	l.changed = max(l.now().UnixMilli(), l.changed+1)
	return l.changed
}

// eventTime is the time of a start or an end. It puts the events of one moment in order, and unlike a stamp it follows
// a clock that is set back.
func (l *ledger) eventTime() int64 {
	l.stamp()
	now := l.now().UnixMilli()
	if l.lastEvent++; l.lastEvent < now || l.lastEvent > now+time.Minute.Milliseconds() {
		l.lastEvent = now
	}
	return l.lastEvent
}

// apply moves the alerts of a rule on as Prometheus does, and returns those that are pending or firing.
func (l *ledger) apply(f finding, receivers []receiver) (open []*dcpb.AlertingAlert) {
	at, absent := f.at.UnixMilli(), map[string]*dcpb.AlertingAlert{}
	for _, a := range l.alerts {
		if a.Rule == f.rule && a.File == f.file && isOpen(a) {
			absent[keyOf(a)] = a
		}
	}
	for _, found := range f.found {
		a := absent[keyOf(found)]
		delete(absent, keyOf(found))
		if a == nil {
			a = &dcpb.AlertingAlert{
				File: f.file, Rule: f.rule, Owner: f.owner.UID, Admin: f.owner.Admin,
				Labels: found.Labels, ActiveMs: at,
			}
			l.alerts = append(l.alerts, a)
			l.stamp()
		}
		if a.AbsentMs != 0 || !maps.Equal(a.Annotations, found.Annotations) ||
			!slices.Equal(a.Witnesses, found.Witnesses) {
			a.AbsentMs, a.Annotations, a.Witnesses = 0, found.Annotations, found.Witnesses
			l.stamp()
		}
		if a.FiredMs == 0 && at-a.ActiveMs >= f.hold.Milliseconds() {
			a.FiredMs = l.eventTime()
		}
		open = append(open, a)
	}
	for _, key := range slices.Sorted(maps.Keys(absent)) {
		a := absent[key]
		if l.miss(a, f, receivers); isOpen(a) {
			open = append(open, a)
		}
	}
	return open
}

// miss handles an alert that a finding does not have.
func (l *ledger) miss(a *dcpb.AlertingAlert, f finding, receivers []receiver) {
	at := f.at.UnixMilli()
	since := cmp.Or(a.AbsentMs, at)
	switch {
	case f.unknown(a):
		since = 0
	case a.FiredMs == 0 || at-since >= f.keepFiringFor.Milliseconds():
		l.end(a, receivers)
	}
	if a.AbsentMs != since {
		a.AbsentMs = since
		l.stamp()
	}
}

// end notes which receivers have to learn of it. One that is added later does not.
func (l *ledger) end(a *dcpb.AlertingAlert, receivers []receiver) {
	a.EndedMs = max(l.eventTime(), a.FiredMs+1)
	if slices.ContainsFunc(l.alerts, func(twin *dcpb.AlertingAlert) bool {
		return isFiring(twin) && (twin.Rule != a.Rule || twin.File != a.File) && sameToReceivers(twin, a)
	}) {
		receivers = nil // they cannot tell it from the alert of the other rule, which goes on
	}
	told := map[string]dcpb.AlertingAlert_Told{}
	for _, r := range receivers {
		told[r.id] = a.Told[r.id]
	}
	a.Told = told
}

// endIf ends the open alerts that are gone with their rule.
func (l *ledger) endIf(gone func(*dcpb.AlertingAlert) bool, receivers []receiver) {
	for _, a := range l.alerts {
		if isOpen(a) && gone(a) {
			l.end(a, receivers)
		}
	}
}

// sweep forgets alerts that have ended.
func (l *ledger) sweep(receivers []receiver) {
	now, before := l.now(), len(l.alerts)
	untold := func(a *dcpb.AlertingAlert) bool {
		return slices.ContainsFunc(receivers, func(r receiver) bool { return len(news(a, r.id)) > 0 })
	}
	var ended []*dcpb.AlertingAlert
	l.alerts = slices.DeleteFunc(l.alerts, func(a *dcpb.AlertingAlert) bool {
		if !isOpen(a) && a.FiredMs != 0 && now.Sub(time.UnixMilli(a.EndedMs)) < KeepEnded {
			ended = append(ended, a)
		}
		return !isOpen(a)
	})
	if excess := len(ended) - MaxEnded; excess > 0 {
		worth := func(a *dcpb.AlertingAlert) int {
			switch {
			case !untold(a):
				return 0
			case !a.Admin:
				return 1
			}
			return 2
		}
		slices.SortFunc(ended, func(a, b *dcpb.AlertingAlert) int {
			return cmp.Or(worth(a)-worth(b), cmp.Compare(a.EndedMs, b.EndedMs))
		})
		ended = ended[excess:]
	}
	if l.alerts = append(l.alerts, ended...); len(l.alerts) != before {
		l.stamp()
	}
}

// room is how many alerts a rule may have.
func (l *ledger) room(file, rule string, owner Owner) int {
	used := usage{of: owner}
	for _, a := range l.alerts {
		if isOpen(a) && a.File != "" && (a.Rule != rule || a.File != file) {
			used.add(Owner{a.Owner, a.Admin}, 1)
		}
	}
	left, _, _ := alertQuota.left(used)
	return max(left, 0)
}

// replace takes another node's state. If another evaluator has made that, it returns the alerts that have fired and
// that this one has never heard of.
func (l *ledger) replace(state *dcpb.AlertingState) (unknown []*dcpb.AlertingAlert) {
	old := *l
	l.alerts, l.changed, l.author = state.Alerts, state.ChangedMs, state.Author
	if old.author == l.author || l.changed-old.changed > KeepEnded.Milliseconds() {
		return nil
	}
	return slices.DeleteFunc(old.alerts, func(a *dcpb.AlertingAlert) bool { return a.FiredMs == 0 || l.knows(a) })
}

func sameAlert(a, b *dcpb.AlertingAlert) bool {
	return a.Rule == b.Rule && a.File == b.File && maps.Equal(a.Labels, b.Labels)
}

func (l *ledger) knows(a *dcpb.AlertingAlert) bool {
	return slices.ContainsFunc(l.alerts, func(own *dcpb.AlertingAlert) bool {
		return (own.FiredMs == a.FiredMs || isFiring(own)) && sameAlert(own, a)
	})
}

// merge adds the alerts of another evaluator, so that the receivers who have heard of them also hear of their end.
func (l *ledger) merge(alerts []*dcpb.AlertingAlert) {
	for _, a := range alerts {
		if l.knows(a) {
			continue
		}
		l.alerts = slices.DeleteFunc(l.alerts, func(own *dcpb.AlertingAlert) bool {
			return isOpen(a) && isOpen(own) && sameAlert(own, a) // it is pending
		})
		l.alerts = append(l.alerts, a)
		l.stamp()
	}
}
