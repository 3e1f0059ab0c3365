package data

import (
	"missingos/storage"
	"missingos/storage/command"
)

// PlannerOff tells whether groups are made, and slots moved, only by operators (docs/design/0055). It is data/0 that knows.
func PlannerOff(rd storage.Reader) bool {
	_, off := rd.Get(plannerKey())
	return off
}

// planner keeps the switch in a row of its own: a group that has a Share is one of several, and this one may be meant never to be.
func (o *operation) planner(c *command.DataPlanner) (*command.DataResult, error) {
	if c.Off {
		o.tx.Set(plannerKey(), nil)
	} else {
		o.tx.Delete(plannerKey())
	}
	return &command.DataResult{}, nil
}
