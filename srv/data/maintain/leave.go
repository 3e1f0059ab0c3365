package maintain

import (
	"context"
	"slices"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/internal/replication"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// CheckPieces fails with dc.Busy if the cluster without a node would be too small for an erasure code that blocks have,
// and with dc.Again while the blocks have not been counted.
func CheckPieces(ctx context.Context, files *client.Data, meta *client.Meta, node dc.NodeID) error {
	st, err := files.Care(ctx)
	if err != nil {
		return err
	}
	for _, c := range st.Codes {
		// Blocks that waited at the last count may have been coded since.
		if c.Blocks == 0 && (c.WaitingBytes == 0 || c.Obstacle != "") {
			continue
		}
		code, err := file.ParseCode(c.Code)
		if err != nil {
			return err
		}
		members, err := WatchMembers(meta)()(ctx)
		if err != nil {
			return err
		}
		if err := checkWithout(ctx, members, node, code); err != nil {
			return dc.Errorf(dc.Busy, "", "", "the pieces of coded blocks would have no place without it (%v)", err)
		}
	}
	if st.CountedMs == 0 {
		return dc.Errorf(dc.Again, "", "", "waiting for the blocks of /dc/data to be counted")
	}
	return nil
}

// checkWithout says why a code needs a node. Zones or racks that are too few even with the node are no reason.
func checkWithout(ctx context.Context, members []data.Member, node dc.NodeID, code file.Code) error {
	check := func(change func(*data.Member)) error {
		changed := slices.Clone(members)
		for i := range changed {
			change(&changed[i])
		}
		list := func(context.Context) ([]data.Member, error) { return changed, nil }
		return replication.CheckCode(ctx, replication.Config{Members: list}, code)
	}
	fitted := check(func(m *data.Member) { m.Drain = m.Drain && m.Node != node }) == nil
	return check(func(m *data.Member) {
		m.Drain = m.Drain || m.Node == node
		if !fitted {
			m.Zone, m.Rack = "", ""
		}
	})
}
