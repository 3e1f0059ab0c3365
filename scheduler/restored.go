package scheduler

import (
	"fmt"
	"strings"

	"missingos/srv/dc/work"
)

// presentNodes leaves out removed nodes, and those of a cluster that this one was restored from.
func (c *Cell) presentNodes() (count int) {
	for _, n := range c.nodes {
		if !n.Former && !n.Removed {
			count++
		}
	}
	return count
}

// Unplaceable says why no node would take a task of a job that is not in the cell, even if nothing else ran there. It
// returns "" if one would.
func (c *Cell) Unplaceable(j *work.Job, record *work.Version) string {
	v := newVersion(&Job{Job: j}, record)
	if c.open.count() == 0 {
		return "no node takes tasks; add one"
	}
	for _, x := range v.requires {
		matching := append(bitmap{}, c.open...)
		if matching.and(c.matching(x)); matching.count() == 0 {
			return fmt.Sprintf("no node meets the constraint %s; add or label one, or submit the job without it", x)
		}
	}
	eligible := c.eligible(v)
	if eligible.count() == 0 {
		return "no node meets all of its constraints, or users' tasks start only on workers; add or label a node"
	}
	var most work.Amount
	for at := range eligible.from(0) {
		capacity := work.AmountOf(c.nodes[at].Capacity)
		if capacity.Covers(&v.Need) {
			return ""
		}
		for res := range most {
			most[res] = max(most[res], capacity[res])
		}
	}
	var short []string
	for res := range work.Resources {
		if most[res] < v.Need[res] {
			short = append(short, fmt.Sprintf(" (%s: %s needed, at most %s)", res, res.Format(v.Need[res]),
				res.Format(most[res])))
		}
	}
	return "no node is large enough for a task" + strings.Join(short, "") + "; add one, or submit the job with less"
}
