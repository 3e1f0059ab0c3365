package file

// CacheStatus describes a node's cache of other nodes' blocks, as .dc/cache shows it. The last four fields count from
// the start of the daemon.
type CacheStatus struct {
	LimitBytes   int64 `json:"limit_bytes"` // 0 if the cache is off
	Bytes        int64 `json:"bytes"`
	Blocks       int64 `json:"blocks"`
	PendingBytes int64 `json:"pending_bytes"` // fetched, and not written yet
	HitBytes     int64 `json:"hit_bytes"`
	MissBytes    int64 `json:"miss_bytes"`    // fetched from other nodes
	DroppedBytes int64 `json:"dropped_bytes"` // of those, what the disk was too slow or too full for
	Errors       int64 `json:"errors"`
}
