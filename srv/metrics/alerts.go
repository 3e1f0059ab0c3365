package metrics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// answerKept is how long an answer of all nodes is used again. One `cat` asks for it several times.
const answerKept = 250 * time.Millisecond

type clusterAlerts struct {
	alerts  []Alert
	missing []string
}

// Alerts implements [Reader]. A node that does not answer is an alert too, unless its version has no metrics.
func (s *Service) Alerts(ctx context.Context) (alerts []Alert, missing []string, err error) {
	asking, key, err := s.asker(ctx, alertsFiles...)
	if err != nil {
		return nil, nil, err
	}
	who, _ := dc.PrincipalOf(ctx)
	viewer := s.env.Access().Viewer(who)
	if !viewer.SeesAllUsers() { // the nodes may be asked as the daemon, which sees all causes
		key = who.Identity()
	}
	all, err := s.alerts.get(ctx, key, answerKept, func() clusterAlerts {
		answers, missing := tree.Gather[dcpb.MetricsAlertsReply](asking, s.env.Fanout, tree.Call{
			Method: dcpb.Metrics_Alerts_FullMethodName, Request: &dcpb.MetricsAlertsRequest{},
		})
		for _, answer := range answers {
			answer.Reply.Alerts = hideCauses(viewer, answer.Reply.Alerts)
		}
		alerts := mergeAlerts(s.env.Name, answers, missing, s.env.KnownStatus().Groups)
		alerts = append(alerts, ruleAlerts(answers)...)
		slices.SortStableFunc(alerts, compareAlerts)
		return clusterAlerts{alerts, tree.Names(missing)}
	})
	return slices.Clone(all.alerts), slices.Clone(all.missing), err
}

// compareAlerts puts the most severe first, and the built-in ones before those of rules.
func compareAlerts(a, b Alert) int {
	rank := func(a Alert) int {
		return slices.Index([]bool{
			a.Severity == Critical && a.Rule == nil, a.Severity == Critical, a.Rule == nil, a.Severity == Warning, true,
		}, true)
	}
	if a.Rule == nil || rank(a) != rank(b) {
		return rank(a) - rank(b)
	}
	return cmp.Or(cmp.Compare(a.Severity, b.Severity), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Subject, b.Subject))
}

// isSilent is false for a node that has answered that its version has no metrics.
func isSilent(m tree.Missing) bool { return !errors.Is(m.Err, dc.Unsupported) }

// mergeAlerts adds to what the nodes report what follows from the silence of the others.
func mergeAlerts(
	self string, answers []tree.Answer[dcpb.MetricsAlertsReply], missing []tree.Missing, groups []*dcpb.AdminGroup,
) []Alert {
	var found []*dcpb.MetricsAlert
	silent, answered := map[uint64]bool{}, map[string]bool{}
	for _, m := range missing {
		if isSilent(m) {
			silent[uint64(m.Node.ID)] = true
			found = append(found, nodeDown(m.Node.ID, m.Node.Name, "it does not answer "+self))
		}
	}
	for _, a := range answers {
		answered[a.Node.Name] = true
	}
	for _, answer := range answers {
		for _, a := range answer.Reply.Alerts {
			if n := answer.Node; n.Worker && a.Subject != n.Name && !strings.HasPrefix(a.Subject, n.Name+"->") {
				a.Subject += "@" + n.Name // it speaks only of itself
			}
			if !silent[a.UnlessSilent] && (a.Name != AlertNodeDown || !answered[a.Subject]) {
				found = append(found, a)
			}
		}
	}
	for _, g := range groups { // its own replicas may all be silent
		up := 0
		for _, r := range g.Replicas {
			if !silent[r.Node] {
				up++
			}
		}
		if up < len(g.Replicas) && 2*up <= len(g.Replicas) {
			problem := fmt.Sprintf("%d of its %d replicas answer %s", up, len(g.Replicas), self)
			found = append(found, noQuorum(g.Name, problem))
		}
	}
	return sortAlerts(found)
}

// sortAlerts keeps the first of equal alerts, and sums up those of a kind beyond the limit.
func sortAlerts(found []*dcpb.MetricsAlert) (alerts []Alert) {
	slices.SortStableFunc(found, func(a, b *dcpb.MetricsAlert) int { // "critical" sorts before "warning"
		return cmp.Or(strings.Compare(a.Severity, b.Severity), strings.Compare(a.Name, b.Name),
			strings.Compare(a.Subject, b.Subject))
	})
	found = slices.CompactFunc(found, func(a, b *dcpb.MetricsAlert) bool {
		return a.Name == b.Name && a.Subject == b.Subject
	})
	ofKind := map[string]int{}
	for _, a := range found {
		switch ofKind[a.Name]++; {
		case ofKind[a.Name] <= MaxAlertsOfAKind:
			alerts = append(alerts, Alert{Severity(a.Severity), a.Name, a.Subject, problemOf(a), a.Action, nil})
		case ofKind[a.Name] == MaxAlertsOfAKind+1:
			alerts = append(alerts, Alert{Severity(a.Severity), a.Name, otherSubjects, "", "see `dcctl status`", nil})
			fallthrough
		default:
			alerts[len(alerts)-1].Problem = fmt.Sprintf("%d more are not listed", ofKind[a.Name]-MaxAlertsOfAKind)
		}
	}
	return alerts
}
