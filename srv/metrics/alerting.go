package metrics

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"missingos/srv/dcpb"
	"missingos/srv/metrics/internal/alerting"
	"missingos/srv/metrics/internal/rules"
	"missingos/srv/tree"
)

// startAlerting adds rules and notifications to the service.
func (s *Service) startAlerting() {
	s.recorded = newRecorded(s.cfg)
	s.alerting = alerting.New(alerting.Config{
		Env: s.env, Files: s.cfg.RuleStore, Interval: s.cfg.Interval, BuiltIn: s.builtInAlerts,
		Session: s.newSession, Record: s.recorded.append,
		Checks: rules.Options{
			CheckExpr:    func(expr string) error { return s.Check(Query{Expr: expr}) },
			CheckPattern: func(pattern string) error { return new(patterns).add(pattern) },
		},
	})
	s.observer.failures = s.alerting.Failures
}

// builtInAlerts asks all nodes, for the evaluator.
func (s *Service) builtInAlerts(
	ctx context.Context, fresh bool,
) ([]*dcpb.AlertingAlert, func(*dcpb.AlertingAlert) bool) {
	answers, missing := tree.Gather[dcpb.MetricsAlertsReply](ctx, s.env.Fanout, tree.Call{
		Method:  dcpb.Metrics_Alerts_FullMethodName,
		Request: &dcpb.MetricsAlertsRequest{BuiltInOnly: true, Fresh: fresh},
	})
	var groups []*dcpb.AdminGroup
	if len(missing) > 0 {
		groups = s.env.KnownStatus().Groups
	}
	return surveyOf(mergeAlerts(s.env.Name, answers, missing, groups), answers, missing)
}

// surveyOf returns the merged alerts for the evaluator, and a function that tells whether another may still have its
// cause. That is so if the node which reported it is silent, if there may be no leader to report it, or if its delay
// has started again after a restart or a change of leader.
func surveyOf(
	merged []Alert, answers []tree.Answer[dcpb.MetricsAlertsReply], missing []tree.Missing,
) (found []*dcpb.AlertingAlert, unknown func(*dcpb.AlertingAlert) bool) {
	witnesses, pending := map[alertKey][]uint64{}, map[alertKey]bool{}
	for _, answer := range answers {
		for _, a := range answer.Reply.Pending {
			if !answer.Node.Worker { // it has no alert with a delay, and must not keep those of others open
				pending[alertKey{a.Name, labelValue(a.Subject)}] = true
			}
		}
		for _, a := range answer.Reply.Alerts {
			witnesses[alertKey{a.Name, a.Subject}] = []uint64{uint64(answer.Node.ID), a.UnlessSilent}
		}
	}
	silent, unlisted, leaderless := map[uint64]bool{}, map[string]bool{}, false
	for _, m := range missing {
		silent[uint64(m.Node.ID)] = true
	}
	for _, a := range merged {
		leaderless = leaderless || a.Name == alertNoQuorum
		unlisted[a.Name] = unlisted[a.Name] || a.Subject == otherSubjects
		found = append(found, &dcpb.AlertingAlert{
			Labels: map[string]string{
				model.AlertNameLabel: a.Name, "severity": string(a.Severity), "subject": labelValue(a.Subject),
			},
			Annotations: map[string]string{"summary": labelValue(a.Problem), "action": labelValue(a.Action)},
			Witnesses:   witnesses[alertKey{a.Name, a.Subject}],
		})
	}
	return found, func(a *dcpb.AlertingAlert) bool {
		name := a.Labels[model.AlertNameLabel]
		if name == AlertNodeDown || name == alertNoQuorum { // silence would show these
			return unlisted[name]
		}
		return unlisted[name] || leaderless || pending[alertKey{name, a.Labels["subject"]}] ||
			slices.ContainsFunc(a.Witnesses, func(id uint64) bool { return silent[id] })
	}
}

// ruleAlerts returns the alerts of rules from the node that has the latest state.
func ruleAlerts(answers []tree.Answer[dcpb.MetricsAlertsReply]) (alerts []Alert) {
	var latest *dcpb.AlertingState
	for _, a := range answers {
		if !a.Node.Worker && a.Reply.Rules.GetChangedMs() > latest.GetChangedMs() {
			latest = a.Reply.Rules
		}
	}
	for _, a := range latest.GetAlerts() {
		line := alerting.Describe(a.File, a.Labels, a.Annotations)
		alerts = append(alerts, Alert{
			Severity: Severity(line.Severity), Name: line.Name, Subject: line.Subject, Problem: line.Problem,
			Action: line.Action,
			Rule: &RuleAlert{
				File: a.File, Labels: a.Labels, Annotations: a.Annotations, Since: time.UnixMilli(a.FiredMs).UTC(),
			},
		})
	}
	return alerts
}

func (ob *observer) checkReceivers(o *observation) {
	if ob.failures == nil {
		return
	}
	for _, f := range ob.failures() {
		ob.raise(o, 3*ob.cfg.Interval, alert(Warning, "notify-failing", fmt.Sprint("notify:", f.Line),
			fmt.Sprintf("%s cannot send to the %s of that line: %s", ob.env.Name, f.Kind, f.Cause),
			"repair the receiver, or correct /dc/metrics/notify"))
	}
}
