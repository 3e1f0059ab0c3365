package dc

import "time"

// Limits of tables that are new in 0.13.
const (
	// MaxKVChangeEntries bounds the index entries for the arrays of one transaction or rename, and so its duration.
	MaxKVChangeEntries = 1 << 18
	// MaxKVLoadEntries bounds the index entries that one batch of a load adds and removes. A larger one is divided.
	MaxKVLoadEntries = 1 << 16
	// KVIndexQuotaFactor is how many times a table's quota the entries of its JSON indexes may take in one group.
	KVIndexQuotaFactor = 8
	// KVReserveTime is how long a half-written row keeps its unique values if its descriptor is not closed.
	KVReserveTime = time.Hour
	// KVRemovedTime is for how long a removed row can still go to the trash with its table.
	KVRemovedTime = 24 * time.Hour
)
