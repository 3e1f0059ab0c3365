package client

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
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
	key := descriptorName{kind: kind, id: id}
	m.mu.Lock()
	cached, ok := m.cache[key]
	m.mu.Unlock()
	asked := time.Now()
	if ok && asked.Before(cached.until) {
		return cached.Descriptor, nil
	}
	var reply *dcpb.MetaDescriptorReply
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Descriptor(ctx, &dcpb.MetaDescriptorRequest{Header: h, Kind: kind, Id: id})
		return err
	}
	if err := m.c.Query(dc.WithPrincipal(ctx, dc.System(m.c.Node())), dc.MetaGroup, ask); err != nil {
		return Descriptor{}, err
	}
	d := descriptorOf(reply.Descriptor_)
	m.rememberAs(key, d, asked)
	return d, nil
}
