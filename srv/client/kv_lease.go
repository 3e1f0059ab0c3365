package client

import (
	"context"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/lease/holder"
)

// RowLeaseConfig configures [KV.UseLeases]. The zero value is for a cluster without a policy.
type RowLeaseConfig struct {
	// Clock measures leases. Default BootTime.
	Clock func() time.Duration
	// MayRead tells whether this node's copy of the policy lets a caller read a row. The leader's may be older.
	MayRead func(who dc.Principal, table, key string) bool
	// Generation changes with that copy, and with the node's logins.
	Generation func() uint64
}

// RowLeases keeps the rows that a node reads often. See docs/design/tables.md#read-leases.
type RowLeases struct {
	k      *KV
	cfg    RowLeaseConfig
	heat   holder.Heat
	hits   atomic.Uint64
	caches *holder.Rows
}

// UseLeases has k answer repeated reads from memory. It must be called before k is used, and for only one KV of a node,
// because leaders know holders by their nodes. The caller must close the result.
func (k *KV) UseLeases(cfg RowLeaseConfig) *RowLeases {
	if cfg.Clock == nil {
		cfg.Clock = BootTime
	}
	if cfg.MayRead == nil {
		cfg.MayRead = func(dc.Principal, string, string) bool { return true }
	}
	if cfg.Generation == nil {
		cfg.Generation = func() uint64 { return 0 }
	}
	leader := func(g dc.GroupID) holder.Leader {
		return func(ctx context.Context, call holder.Call) error { return k.c.Stream(ctx, g, call) }
	}
	k.leases = &RowLeases{k: k, cfg: cfg, caches: holder.NewRows(k.c.Node(), cfg.Clock, leader)}
	return k.leases
}

// Hits returns how many reads have been answered from memory.
func (l *RowLeases) Hits() uint64 { return l.hits.Load() }

// Close gives all leases back. It waits a fraction of a second for the leaders. Later reads ask the leaders.
func (l *RowLeases) Close() { l.caches.Close() }
