package meta

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// setReplicas gives all groups the number of replicas that an administrator has fixed, or else the automatic one. The
// result is the record of the meta group, which holds the setting.
func setReplicas(tx storage.Tx, op *command.MetaSetReplicas) (*command.MetaResult, error) {
	own, ok := Group(tx, dc.MetaGroup)
	if !ok {
		return nil, dc.Errorf(dc.Unavailable, "set replicas", "", "the cluster is still being created")
	}
	if op.Fixed != nil {
		own.FixedReplicas = *op.Fixed
	}
	own.Want = cmp.Or(own.FixedReplicas, op.Automatic)
	putGroup(tx, own)
	for _, g := range slices.Collect(Groups(tx)) {
		if g.Want != own.Want {
			g.Want = own.Want
			putGroup(tx, g)
		}
	}
	return &command.MetaResult{Group: own}, nil
}
