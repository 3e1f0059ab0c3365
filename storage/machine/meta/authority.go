package meta

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// Rotating tells whether the authority is being replaced.
func Rotating(c *command.MetaCluster) bool {
	return c.GetAuthority().GetPhase() != command.MetaAuthority_PHASE_UNSPECIFIED
}

// refuseWhileRotating keeps nodes from joining until the old authority is worthless. Whoever has its key could
// otherwise make a token and become a member.
func refuseWhileRotating(c *command.MetaCluster, op string) error {
	if !Rotating(c) {
		return nil
	}
	return dc.Errorf(dc.Busy, op, "",
		"the certificate authority is being replaced: try again when `dcctl cert status` shows that it is done")
}

func recordKey(tx storage.Tx, op *command.MetaRecordKey) (*command.MetaResult, error) {
	n, err := activeNode(tx, "record key", dc.NodeID(op.Node))
	switch {
	case err != nil:
		return nil, err
	case len(n.KeyHash) == 0:
		n.KeyHash = op.KeyHash
		putNode(tx, n)
	case !bytes.Equal(n.KeyHash, op.KeyHash):
		return nil, dc.Errorf(dc.Denied, "record key", n.Name, "another key is recorded for this node")
	}
	return &command.MetaResult{}, nil
}

func beginRotation(tx storage.Tx) (*command.MetaResult, error) {
	c, err := mustCluster(tx, "rotate authority")
	if err != nil || Rotating(c) {
		return &command.MetaResult{}, err
	}
	for n := range Nodes(tx) {
		if n.State == command.MetaNode_STATE_ACTIVE && len(n.KeyHash) == 0 {
			return nil, dc.Errorf(dc.Busy, "rotate authority", "",
				"node %s has not recorded its key yet, and would be locked out: start it and try again, "+
					"or remove it with `dcctl node rm %[1]s`", n.Name)
		}
	}
	dropTokens(tx, c)
	if c.Authority == nil {
		c.Authority = &command.MetaAuthority{}
	}
	c.Authority.Phase, c.Authority.BeganMs = command.MetaAuthority_PHASE_PREPARING, tx.Clock()
	// A recovery or an old copy may have taken this state back to before epochs that nodes have seen. The time is above
	// those too.
	c.Authority.Epoch = max(c.Authority.Epoch+1, uint64(max(tx.Clock(), 0)))
	tx.Set(clusterKey, codec.Encode(c))
	return &command.MetaResult{}, nil
}

func advanceRotation(tx storage.Tx, op *command.MetaAdvanceRotation) (*command.MetaResult, error) {
	c, err := mustCluster(tx, "rotate authority")
	if err != nil {
		return nil, err
	}
	a := c.Authority
	if !Rotating(c) || a.Epoch != op.IfEpoch {
		return nil, dc.Errorf(dc.Conflict, "rotate authority", "", "the phase of epoch %d is over", op.IfEpoch)
	}
	switch a.Phase {
	case command.MetaAuthority_PHASE_PREPARING:
		c.CaCert, c.CaKey, a.Covers = op.CaCert, op.CaKey, op.Covers
		a.Phase, a.Epoch = command.MetaAuthority_PHASE_REISSUING, a.Epoch+1
	case command.MetaAuthority_PHASE_REISSUING:
		a.Phase, a.Epoch = command.MetaAuthority_PHASE_RETIRING, a.Epoch+1
	default:
		a.Phase, a.Rotations = command.MetaAuthority_PHASE_UNSPECIFIED, a.Rotations+1
	}
	tx.Set(clusterKey, codec.Encode(c))
	return &command.MetaResult{}, nil
}
