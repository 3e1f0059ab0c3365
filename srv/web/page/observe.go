package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/metrics"
	"missingos/srv/proc"
)

// maxTextBytes is where a log line or a command line is cut.
const maxTextBytes = 4096

func shorten(text string) string {
	if len(text) <= maxTextBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxTextBytes], "") + "…"
}

type processList struct {
	Processes []proc.Process `json:"processes"`
	Total     int            `json:"total"`
	Missing   missing        `json:"missing"`
}

func (p *page) processes(ctx context.Context, q url.Values) (processList, error) {
	by := cmp.Or(proc.Order(q.Get("sort")), proc.ByCPU)
	if !slices.Contains(proc.Orders, by) {
		return processList{}, dc.Errorf(dc.Invalid, "", "", "sort=%.40q: expected one of %v", by, proc.Orders)
	}
	f := proc.Filter{
		Node: q.Get("node"), Job: q.Get("job"), User: q.Get("user"), Grep: q.Get("grep"), Tasks: q.Get("tasks") != "",
	}
	users := p.userNames(ctx)
	f.User = users.filter(f.User)
	r, err := proc.Top(ctx, p.Processes, f, by, pageRows)
	if who, _ := dc.PrincipalOf(ctx); err == nil && r.Total == 0 && len(r.Missing) > 0 && p.Authorize != nil {
		err = p.Authorize(who, dc.VerbRead, "proc/.dc/ps") // a node that refuses the caller counts as missing
	}
	for i := range r.Processes {
		r.Processes[i].Command = shorten(r.Processes[i].Command)
		r.Processes[i].User = users.complete(r.Processes[i].UID, r.Processes[i].User)
	}
	return processList{first(r.Processes, pageRows), r.Total, missingOf(r.Missing)}, err
}

// An alertGroup is the alerts that differ only in their subject. One dead node causes one for each of its groups.
type alertGroup struct {
	metrics.Alert
	Subjects []string `json:"subjects"` // the first few
	Count    int      `json:"count"`
}

type alertList struct {
	Groups  []alertGroup `json:"groups"`
	Omitted int          `json:"omitted"`
	Missing missing      `json:"missing"`
}

func (p *page) alerts(ctx context.Context, _ url.Values) (alertList, error) {
	alerts, silent, err := p.Metrics.Alerts(ctx)
	list, position := alertList{Groups: []alertGroup{}, Missing: missingOf(silent)}, map[metrics.Alert]int{}
	for _, a := range alerts {
		subject := a.Subject
		a.Subject, a.Rule = "", nil
		if _, known := position[a]; !known {
			if len(list.Groups) == pageRows {
				list.Omitted++
				continue
			}
			position[a], list.Groups = len(list.Groups), append(list.Groups, alertGroup{Alert: a})
		}
		g := &list.Groups[position[a]]
		if g.Count++; g.Count <= maxNames {
			g.Subjects = append(g.Subjects, subject)
		}
	}
	return list, err
}
