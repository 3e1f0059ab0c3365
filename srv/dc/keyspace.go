package dc

// Limits of key spaces, the directories of /dc/lock that hold etcd's keys.
const (
	MaxKeySpacePathBytes  = 1024       // the directory, so that its path and an escaped key fit a row's key
	MaxKeySpaceKeyBytes   = 4 * KiB    // one key
	MaxKeySpaceValueBytes = 1536 * KiB // one value
	// MaxKeyRequestBytes bounds one request as it is stored in the log.
	MaxKeyRequestBytes = MaxKeySpaceValueBytes + 64*KiB
	MaxKeyTxnOps       = 128     // compares, or operations of one branch, counted through nesting as etcd does
	MaxKeySpaceKeys    = 500_000 // of all key spaces, as the next
	MaxKeySpaceBytes   = 1024 * MiB
	MaxKeyChanges      = 10_000  // keys that one revision changes
	MaxKeyChangeBytes  = 4 * MiB // their names, with their old and new values
	MaxKeyRequestOps   = 4096    // compares and operations in all branches of a request

	// The keys that one request reads, where each KiB of a value counts as another, and the bytes of its response. A
	// request that also writes holds up the lock group, and gets less.
	MaxKeyScan            = 2_000_000
	MaxKeyReplyBytes      = 48 * MiB
	MaxKeyWriteScan       = 20_000
	MaxKeyWriteReplyBytes = 8 * MiB
)

// The kinds that tell the refusals of a key space apart, for errors.Is. It also uses Denied, NoSpace, TooLarge for a
// key, value, deletion or response beyond its limit, and Invalid for a malformed request.
const (
	KeyCompacted      = Stale        // the revision is below the floor
	KeyFutureRevision = Range        // the revision is above the present one
	KeyDuplicate      = Conflict     // a transaction changes a key twice
	KeyTooManyOps     = TooManyLinks // a transaction exceeds MaxKeyTxnOps
	KeyNotFound       = NoDevice     // a put keeps the value or lease of a key that does not exist
	KeyLeaseNotFound  = NoAttr
	KeyNoKeySpace     = NotDir // the directory is missing, or is not a key space
)

// CheckLockSize refuses a value that is too large for a file of /dc/lock, which may be a key.
func CheckLockSize(op, path string, size int64, key bool) error {
	switch {
	case key && size > MaxKeySpaceValueBytes:
		return Errorf(TooLarge, op, path, "%d bytes exceed the limit of %d KiB of a key's value (MaxKeySpaceValueBytes)",
			size, MaxKeySpaceValueBytes/KiB)
	case !key && size > MaxLockBytes:
		return Errorf(TooLarge, op, path,
			"%d bytes exceed the limit of %d KiB of a lock file (MaxLockBytes); keep bulk data in /dc/kv or /dc/data",
			size, MaxLockBytes/KiB)
	}
	return nil
}
