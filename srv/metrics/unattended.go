package metrics

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// checkUnattended raises an alert for each kind and subject of background work that keeps failing.
func (ob *observer) checkUnattended(o *observation) {
	failures := unattended.Of(ob.env.Log).Failures()
	if len(failures) == 0 {
		return
	}
	groups := map[dc.GroupID]string{}
	for _, st := range ob.env.Replicas.Status() {
		groups[st.Group] = st.Name
	}
	for _, f := range failures {
		if f.Subject.Group != 0 && groups[f.Subject.Group] == "" { // the replica has left this node
			continue
		}
		if f.Kind == unattended.S3 && !slices.ContainsFunc(ob.cfg.Tasks(), func(t Task) bool { return t.Job == "s3" }) {
			continue
		}
		subject := cmp.Or(groups[f.Subject.Group], labelValue(f.Subject.Name), ob.env.Name)
		if a := failureAlert(f, subject, ob.env.Name); f.Lasting {
			ob.raise(o, 0, a)
		} else {
			o.pending = append(o.pending, a)
		}
	}
}

// failureAlert keeps the error's text apart from the problem, because it may have the names of a user's files.
func failureAlert(f unattended.Failure, subject, node string) *dcpb.MetricsAlert {
	problem := fmt.Sprintf("%s cannot %s, since %s", node, f.What, f.Since.UTC().Format(time.RFC3339))
	if f.Kind == unattended.SnapshotLimit {
		problem = "the schedules of snapshots cannot " + f.What
	}
	a := alert(Warning, string(f.Kind), subject, problem, f.Kind.Action())
	a.Cause = &dcpb.MetricsCause{Text: shorten(f.Err.Error())}
	if kind := dc.KindOf(f.Err); kind != dc.Internal {
		a.Cause.Kind = kind.String()
	}
	if owned, ok := errors.AsType[*unattended.Owned](f.Err); ok {
		a.Cause.Owner, a.Cause.Path = owned.UID, []byte(owned.Path)
	}
	return a
}

// hideCauses returns alerts without the texts of the errors that a reader may not see.
func hideCauses(v tree.Viewer, alerts []*dcpb.MetricsAlert) []*dcpb.MetricsAlert {
	shown := make([]*dcpb.MetricsAlert, len(alerts))
	for i, a := range alerts {
		if c := a.Cause; c != nil && !seesCause(v, c) {
			a = proto.CloneOf(a)
			a.Cause = &dcpb.MetricsCause{Kind: c.Kind}
		}
		shown[i] = a
	}
	return shown
}

func seesCause(v tree.Viewer, c *dcpb.MetricsCause) bool {
	if len(c.Path) == 0 {
		return v.SeesAllUsers()
	}
	return (v.SeesAllUsers() || c.Owner != 0 && v.Is(c.Owner)) && v.Reads(string(c.Path))
}

// problemOf returns an alert's problem with what is left of its cause.
func problemOf(a *dcpb.MetricsAlert) string {
	switch c := a.Cause; {
	case c == nil:
		return a.Problem
	case c.Text != "":
		return a.Problem + ": " + c.Text
	default:
		return a.Problem + ": " + cmp.Or(c.Kind, "error") + " (administrators see the details)"
	}
}

// showsFailure hides the alert about a job's scrapes from those whom the policy denies that job.
func showsFailure(v tree.Viewer, name, subject string) bool {
	job, _, _ := strings.Cut(subject, "@") // see mergeAlerts
	return name != string(unattended.Scrapes) || shows(v, "", job)
}
