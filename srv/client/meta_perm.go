package client

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Perm returns the owner, group and mode of the table or topic.
func (d Descriptor) Perm() dc.Perm { return dc.Perm{UID: d.UID, GID: d.GID, Mode: d.Mode} }

// SetPerm is chmod(2) and chown(2) of a table or topic; nil arguments change nothing. It returns the new descriptor.
// It takes a little over a second: it waits until every node's cached copy of the old descriptor has expired, so that
// after it [Meta.Descriptor] gives the new one everywhere. The error is dc.NotOwner if the caller may not, and
// dc.Unsupported while a node runs a release before 0.12.
func (m *Meta) SetPerm(ctx context.Context, d Descriptor, mode, uid, gid *uint32) (Descriptor, error) {
	if err := m.c.cfg.Formats.Check(dc.Format012); err != nil {
		return Descriptor{}, dc.Wrap(err, "setattr "+d.Kind, d.Name)
	}
	var reply *dcpb.MetaDescriptorReply
	send := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		req := &dcpb.MetaSetPermRequest{Header: h, Kind: d.Kind, Id: d.ID, Mode: mode, Uid: uid, Gid: gid}
		reply, err = dcpb.NewMetaClient(cc).SetPerm(ctx, req)
		return err
	}
	err := m.c.Mutate(ctx, dc.MetaGroup, send)
	m.forgetID(d.Kind, d.ID)
	if err != nil {
		return Descriptor{}, err
	}
	time.Sleep(descriptorLease)
	return descriptorOf(reply.Descriptor_), nil
}
