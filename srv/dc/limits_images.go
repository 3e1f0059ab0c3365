package dc

import "time"

// Limits of pulls.
const (
	MaxPullTime     = 2 * time.Hour
	MaxPullAttempts = 5 // of one request, in a row and without progress
	// MaxLongPullAttempts take five minutes. They apply to the pull of a job, and to a registry that has answered.
	MaxLongPullAttempts = 16
	MaxPullRetryAfter   = 15 * time.Minute // the longest wait that a registry can ask for
	PullStallTimeout    = 30 * time.Second // after which a silent registry has failed an attempt
	MaxImageIndexBytes  = 4 * MiB          // of the list of a user's images
	ReplacedImageAge    = 24 * time.Hour   // after which a pull removes an unused image whose tag has gone to another
)

// MaxReportedOutput is the longest output that is stored with the report of its task's end.
const MaxReportedOutput = 256

// The time between the withdrawal of a task's endpoint and its stop signal.
const (
	WithdrawDelay     = 3 * time.Second // a second for nodes and proxies, and the time to live of DNS
	LastWithdrawDelay = time.Second / 2 // if the service has no other ready task
)
