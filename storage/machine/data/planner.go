package data

import (
	"missingos/storage"
	"missingos/storage/command"
)

const plannerOn, plannerOff = "on", "off"

// PlannerOff tells whether groups are made, and slots moved, only by operators (docs/design/files.md#planner). It is data/0 that knows. A cluster that is older than
// the planner has no row, and must not be spread for having been upgraded.
func PlannerOff(rd storage.Reader) bool {
	row, _ := rd.Get(plannerKey())
	return string(row) != plannerOn
}

// planner keeps the switch in a row of its own: a group that has a Share is one of several, and this one may be meant never to be.
func (o *operation) planner(c *command.DataPlanner) (*command.DataResult, error) {
	row := plannerOn
	if c.Off {
		row = plannerOff
	}
	if _, said := o.tx.Get(plannerKey()); !said || !c.Founding {
		o.tx.Set(plannerKey(), []byte(row))
	}
	return &command.DataResult{}, nil
}
