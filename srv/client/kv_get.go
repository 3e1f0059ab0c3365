package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// get is GetAt. With the table's permissions it has those of the caller checked.
func (k *KV) get(
	ctx context.Context, t Descriptor, key string, at dc.Revision, value bool, perm *command.KVOwner,
) (KVRow, []byte, error) {
	var reply *dcpb.KVGetReply
	err := k.routed(ctx, t, func(l *kvLayout) (err error) {
		with := convoyKeyOf(ctx, t.ID, l.groupOf(key))
		with.values, with.shortLease = value, at == 0 && perm == nil && wantsShortLease(ctx)
		if leased, ok := k.c.shortLeased(with, key); ok {
			reply = leased.row
			return nil
		}
		wait := false
		send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVGetReply, error) {
			lease := k.c.askShortLease(with)
			reply, err := c.Get(ctx, &dcpb.KVGetRequest{
				Header: h, Table: t.ID, Key: []byte(key), Value: value, At: uint64(at), Wait: wait, TablePerm: perm,
				ShortLease: lease.wire, Ends: lease.ends.list(),
			})
			lease.ends.sent(err)
			lease.keep(key, shortAnswer{row: reply})
			return reply, err
		}
		alone := func() (*dcpb.KVGetReply, error) { return kvCall(ctx, k.c.Query, with.group, send) }
		if at != 0 || perm != nil || !l.modern {
			wait = at == 0 && waits(ctx, value)
			reply, err = alone()
			return err
		}
		if reply, err = k.gets.ask(ctx, k.c, with, []byte(key), len(key), alone); reply.GetAbsent() {
			return dc.Errorf(dc.NotFound, "kv.get", key, "")
		}
		if wait = reply.GetUnfinished() && waits(ctx, value); wait { // outside the batch, which must not wait
			reply, err = alone()
		}
		return err
	})
	if err != nil {
		return KVRow{}, nil, err
	}
	row := kvRow(reply.Row)
	row.inherit(t, reply.Inherited)
	return row, reply.Value, nil
}

func (k *KV) sendGets(ctx context.Context, key convoyKey, keys func() [][]byte) ([]*dcpb.KVGetReply, error) {
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVGetsReply, error) {
		asked, lease := keys(), k.c.askShortLease(key)
		reply, err := c.Gets(ctx, &dcpb.KVGetsRequest{
			Header: h, Table: key.table, Keys: asked, Values: key.values,
			ShortLease: lease.wire, Ends: lease.ends.list(),
		})
		lease.ends.sent(err)
		for i, r := range reply.GetRows() {
			lease.keep(string(asked[i]), shortAnswer{row: r})
		}
		return reply, err
	}
	reply, err := kvCall(ctx, k.c.Query, key.group, send)
	return answered(reply), err
}

// getSettled reads rows of one group at one moment.
func (k *KV) getSettled(
	ctx context.Context, t Descriptor, g dc.GroupID, keys [][]byte, values bool,
) (*dcpb.KVGetsReply, error) {
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVGetsReply, error) {
		return c.Gets(ctx, &dcpb.KVGetsRequest{
			Header: h, Table: t.ID, Keys: keys, Values: values, TablePerm: tablePerm(ctx, t), Settled: true,
		})
	}
	return kvCall(ctx, k.c.Query, g, send)
}

// answered returns the rows of a reply, with nil for those that must be asked for alone.
func answered(reply *dcpb.KVGetsReply) []*dcpb.KVGetReply {
	for i, r := range reply.GetRows() {
		if r.Row == nil && !r.Absent {
			reply.Rows[i] = nil
		}
	}
	return reply.GetRows()
}
