package client

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

// SetKeeper has k told whenever leases end early. There is one keeper.
func (d *Data) SetKeeper(k file.Keeper) { d.keeper.Store(&k) }

// Leased gives the attributes of ino from memory, and for how long they hold unless the keeper is told; not above 0 if they are not known.
func (d *Data) Leased(ino file.Ino) (file.Attr, time.Duration) {
	if o := d.overlayOf(ino); o != nil {
		return o.Leased(ino)
	}
	cache := d.cacheOf(ino)
	a, known := cache.Stat(ino)
	if !known {
		return a, 0
	}
	return a, cache.Left()
}

// LeasedName is Leased for a name: it holds while both the directory and what it names are leased. 0 is a name that does not exist.
func (d *Data) LeasedName(dir file.Ino, name string) (file.Ino, time.Duration) {
	cache := d.cacheOf(dir)
	a, _, known := cache.Lookup(dir, name)
	if !known {
		return 0, 0
	}
	left := cache.Left()
	if a.Ino != 0 && holder.Bare(a) { // its lease is another group's
		_, other := d.Leased(a.Ino)
		left = min(left, other)
	}
	return a.Ino, left
}

// LeaseOf returns the lease under which Leased answers about ino, or nil if write-back does.
func (d *Data) LeaseOf(ino file.Ino) file.Lease {
	if d.overlayOf(ino) != nil {
		return nil
	}
	return d.cacheOf(ino)
}

// tell calls fn with the keeper, if there is one. The caller holds no lock.
func (d *Data) tell(fn func(file.Keeper)) {
	if k := d.keeper.Load(); k != nil {
		fn(*k)
	}
}

// HandOver tells the leader of a data group which sessions may have leases that this node granted in a term.
func (d *Data) HandOver(ctx context.Context, g dc.GroupID, term dc.Term, sessions []uint64) error {
	return d.c.Query(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewDataClient(cc).HandOver(ctx,
			&dcpb.DataHandOverRequest{Header: h, Term: uint64(term), Sessions: sessions})
		return err
	})
}

// leader finds the group's id for send, which is the client's Stream or Query.
func (g *dataGroup) leader(send func(context.Context, dc.GroupID, Call) error) holder.Leader {
	return func(ctx context.Context, call holder.Call) error {
		id, err := g.find(ctx)
		if err != nil {
			return err
		}
		return send(ctx, id, call)
	}
}

// Heard implements holder.Mount.
func (g *dataGroup) Heard(m *dcpb.DataLeasesReply) (ack *dcpb.DataLeasesRequest) {
	for _, dir := range m.MovedDirs {
		select {
		case g.d.movedDirs <- file.Ino(dir):
		default:
		}
	}
	if m.Revocation == 0 {
		return nil
	}
	g.d.tellRevoked(m.Revoked)
	return g.d.givenUp(m.Revocation, m.Revoked)
}

func (d *Data) tellRevoked(numbers []uint64) {
	inos := dc.ConvertIDs[file.Ino](numbers)
	d.tell(func(k file.Keeper) { k.Revoked(inos) })
}

// givenUp acknowledges a revocation, and tells which of the inodes are open: the leader may not have heard of that.
func (d *Data) givenUp(number uint64, inos []uint64) *dcpb.DataLeasesRequest {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := &dcpb.DataLeasesRequest{Acknowledged: number, Opened: d.number}
	for _, ino := range inos {
		if d.open[file.Ino(ino)] > 0 {
			m.Open = append(m.Open, ino)
		}
	}
	return m
}

// Ended implements holder.Mount.
func (g *dataGroup) Ended(broke bool) {
	if broke && g == g.d.first() {
		g.d.locks.wake()
	}
	g.d.tell(file.Keeper.RevokedAll)
}

// wake has the session look for a new leader now, which grants no lock until all sessions have.
func (k *fileLocks) wake() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.session != nil {
		chans.Wake(k.session.wake)
	}
}

// IsOpen implements holder.Mount.
func (g *dataGroup) IsOpen(ino file.Ino) bool {
	g.d.mu.Lock()
	defer g.d.mu.Unlock()
	return g.d.open[ino] > 0
}

// ClaimHolder implements holder.Mount.
func (g *dataGroup) ClaimHolder() file.ClaimHolder {
	if h := g.d.holder.Load(); h != nil {
		return *h
	}
	return nil
}
