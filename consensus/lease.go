package consensus

import (
	"reflect"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// reload is Raft's ReloadConfig, and also sets the leader's lease. Calls must not overlap.
//
// The library offers no way to change the lease, and refuses a heartbeat timeout below it. But a leader must wait for a
// paused follower longer than a follower waits for a leader that has crashed. The library reads its configuration
// again for each check of the lease, and nothing that is committed or read depends on the lease.
func reload(r *raft.Raft, c raft.ReloadableConfig, lease time.Duration) error {
	setLease(r, min(lease, c.HeartbeatTimeout))
	defer setLease(r, lease)
	return r.ReloadConfig(c)
}

func setLease(r *raft.Raft, lease time.Duration) {
	field := reflect.ValueOf(r).Elem().FieldByName("conf")
	stored := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Interface().(*atomic.Value)
	c := stored.Load().(raft.Config)
	c.LeaderLeaseTimeout = lease
	stored.Store(c)
}
