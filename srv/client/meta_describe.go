package client

import (
	"context"

	"missingos/srv/dc"
)

// Describe returns the name, the permissions and the home of a table or topic, for a service that checks a request
// which names it by id. It asks as the daemon. The answer may be a second old, which [Meta.SetPerm] waits out.
func (m *Meta) Describe(
	ctx context.Context, kind string, id uint64,
) (name string, perm dc.Perm, home dc.GroupID, err error) {
	d, err := m.descriptorByID(ctx, kind, id)
	return d.Name, d.Perm(), d.Group, err
}

func (m *Meta) descriptorByID(ctx context.Context, kind string, id uint64) (Descriptor, error) {
	return m.find(dc.WithPrincipal(ctx, dc.System(m.c.Node())), descriptorName{kind: kind, id: id})
}
