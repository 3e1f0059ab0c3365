package dc

// Limits of the leases of key spaces. The keys of one lease are deleted in one revision, so MaxKeyChanges and
// MaxKeyChangeBytes bound them.
const (
	MaxKeyLeases       = 100_000
	MinKeyLeaseSeconds = 2             // a shorter time to live is raised to this, as in etcd
	MaxKeyLeaseSeconds = 9_000_000_000 // as in etcd
	MaxKeyRenewals     = 1024          // leases that one call renews; the others take the next call
)

// Limits of etcd's watches.
const (
	MaxEtcdWatches         = 65_536  // on one node
	MaxEtcdWatchQueueBytes = 2 * MiB // events that wait for one stream; beyond that it reads history
)
