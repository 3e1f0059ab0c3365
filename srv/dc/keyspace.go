package dc

// Limits of key spaces, the directories of /dc/lock that hold etcd's keys.
const (
	MaxKeySpaceKeyBytes   = 4 * KiB    // one key
	MaxKeySpaceValueBytes = 1536 * KiB // one value
	MaxKeyRequestBytes    = MaxKeySpaceValueBytes + 64*KiB
	MaxKeyTxnOps          = 128     // compares, or operations of one branch, counted through nesting as etcd does
	MaxKeySpaceKeys       = 500_000 // of all key spaces, as the next
	MaxKeySpaceBytes      = 1024 * MiB
	MaxKeyChanges         = 10_000  // keys that one revision changes
	MaxKeyChangeBytes     = 4 * MiB // their names, with their old and new values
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
