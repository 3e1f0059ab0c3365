package dc

import "time"

// Limits. Each that a user or an operator can reach has a row in docs/limits.md, and a clear error.
const (
	KiB = 1 << 10
	MiB = 1 << 20
	GiB = 1 << 30

	MaxNameBytes = 255  // one path element (POSIX NAME_MAX)
	MaxPathBytes = 4096 // a path (POSIX PATH_MAX)
	// MaxFenceLockBytes is the path of a lock below /dc/lock, of those whose tokens can condition writes.
	MaxFenceLockBytes = 1024
	// MaxFences is the locks whose tokens a group remembers, because holders wrote to it under them in the last two DedupeWindow.
	MaxFences     = 100_000
	MaxValueBytes = 1 * MiB // a kv row, and a topic message
	MaxKeyBytes   = 4 * KiB // a kv key
	MaxLockBytes  = 64 * KiB
	MaxSpecBytes  = 256 * KiB
	MaxCtlBytes   = 64 * KiB // one write of a control file

	InlineFileBytes = 8 * KiB // files up to this size live in their inode
	MaxBlockBytes   = 4 * MiB // an immutable file block

	MaxCommandBytes  = 2 * MiB   // one replicated command
	MaxBatchBytes    = 256 * KiB // commands gathered into one raft entry (a larger single command stands alone)
	MaxBatchCommands = 1024

	MaxKVTxnItems   = 512              // conditions, and actions, of one transaction
	MaxKVLoadRows   = 4096             // rows put by one command
	MaxKVMove       = 1024             // rows that the rename of a directory moves
	MaxKVUndoBytes  = 8 * MiB          // of the values that one command replaces in a table with history
	MaxKVRejected   = 10_000           // lines that one load leaves out
	KVWatchHistory  = 10 * time.Minute // that a table without any keeps once its owner has watched it
	MaxKVRanges     = 1024             // ranges of a table in one group, gaps between them included
	MaxKVGroups     = 256              // over which ranges are spread; no more than there are nodes
	MaxKVVersions   = 32               // values kept of a row
	MaxKVHash       = 256              // ranges that a hashed table begins with
	KVRangeBytes    = 64 * MiB         // the default: a larger range splits
	MinKVRangeBytes = 64 * KiB
	MaxKVRangeBytes = GiB
	KVRangeLoad     = 2500 // operations a second, the default: a group that does more for a table shares it with another
	// KVTableLease is how long at most a node believes that a table is there once its home has said so. A drop waits a
	// little longer.
	KVTableLease = 25 * time.Millisecond

	MaxLockFiles      = 1_000_000 // files and directories of /dc/lock
	MaxLockHolders    = 4096      // shared holders of one lock
	MaxLockWaiters    = 1024      // waiters for one lock
	MaxLockTxnOps     = 128       // conditions, or operations, of one transaction
	MaxLockTxnBytes   = 256 * KiB // values written by one transaction or moved by one rename
	MaxLockTxnReads   = 1024      // files read by one transaction
	MaxLockMove       = 128       // files that the rename of a directory moves
	MaxLockHistory    = 100_000   // revisions kept for watchers; older ones are compacted
	MaxLockHistoryB   = 256 * MiB // and their bytes
	MaxLockWatchers   = 4096      // watches open at the leader
	MaxLockDelay      = 60 * time.Second
	LockDelay         = time.Second // the default: how long a lock lost with its session stays free
	LockSessionMargin = time.Second // a node stops trusting its session this long before the leader may end it

	MaxKVTTL = 100 * 365 * 24 * time.Hour // longer is for ever

	// KVUndoOverQuotaBytes is by how much a group may exceed a table's quota to put back values whose replacement has
	// failed.
	KVUndoOverQuotaBytes = 16 * MiB

	MaxTopicPartitions   = 256
	MaxTopicRaftGroups   = 16                       // over which partitions are spread; no more than there are nodes
	MaxTopicPublish      = 65_536                   // messages published at once
	MaxTopicParts        = 4096                     // batches of one publish; a message with an id or a producer is one by itself
	MaxTopicPublishBytes = MaxCommandBytes - 64*KiB // one publish, compressed
	MaxTopicPendingBytes = 32 * MiB                 // being published by one node; further writers wait
	MaxTopicOutboxBytes  = 64 * MiB                 // accepted by one group for another that has not got them yet
	MaxTopicHeaderBytes  = 16 * KiB
	MaxTopicPriority     = 9
	MaxTopicDelay        = 366 * 24 * time.Hour
	TopicDedupe          = time.Hour          // the default: how long the id of a message is remembered
	TopicProducerAge     = 7 * 24 * time.Hour // how long a silent producer is
	TopicCompactAge      = time.Minute        // the default: younger messages are not compacted
	TopicTombstoneAge    = 24 * time.Hour     // how long a compaction keeps a key's last message if that is empty
	TopicSegmentBytes    = 64 * MiB           // the default
	MinTopicSegmentBytes = 64 * KiB
	MaxTopicSegmentBytes = GiB

	// MaxTopicMessageBytes is the most that a topic can set in the place of MaxValueBytes. MaxTopicLargePublishBytes
	// then takes the place of MaxTopicPublishBytes.
	MaxTopicMessageBytes      = 8 * MiB
	MaxTopicLargePublishBytes = 10 * MiB

	MaxTopicGroups     = 1000             // consumer groups of one topic
	MaxTopicInFlight   = 20_000           // flights of one consumer group in one Raft group, and as many more with a priority
	MaxTopicTake       = 1024             // messages taken or settled by one request
	MaxTopicWaiters    = 32_768           // readers of consumer groups and followers of partitions that one leader lets wait
	TopicLifeSign      = 5 * time.Second  // they hear from it so often, and look for another after twice that
	TopicVisibility    = 30 * time.Second // the default: how long a reader may take before a message goes to another
	TopicLinePause     = time.Second      // a line without a newline is published when nothing is written for so long
	MaxTopicLostAcks   = 3                // acks of a reader of `next` that come too late in a row before its read fails
	MaxTopicVisibility = 12 * time.Hour
	MaxTopicRetention  = 100 * 365 * 24 * time.Hour // longer is for ever

	MaxJobReservations = 32               // in the cluster, and one for each user; a set of them has 64 bits
	MinJobReservation  = 10 * time.Minute // how long one lasts beyond the expected start of its job, at first
	MaxJobReservation  = 24 * time.Hour

	MaxJobTasks      = 100_000
	MaxUserJobs      = 10_000    // alive
	MaxUserTasks     = 5_000_000 // that those desire
	MaxNodeTasks     = 1000
	MaxPlanSteps     = 4096 // after which a plan is closed; also the tasks of a gang, and the outcomes of a report
	MaxJobVersions   = 20   // kept, beside those in use
	MaxJobImages     = 64   // that a job of sbatch is submitted with, and as many that its steps pin
	MaxJobRuns       = 100  // kept of a name
	MaxJobEvents     = 1000 // commands whose events are kept, of a job
	MaxJobSignals    = 16   // on their way to the tasks of a job
	MaxJobQuotas     = 10_000
	MaxJobLog        = 64 * MiB           // kept of a job's log: the latest
	MaxPrograms      = 16                 // in before and sidecars together
	MaxScratch       = 64                 // scratch directories of a task
	MaxTaskOutput    = 16 * MiB           // kept of each of a task's two outputs: the latest
	MaxEndedTasks    = 1000               // whose directories a node keeps
	MaxImageBytes    = 64 * GiB           // unpacked
	MaxImageNames    = 2_000_000          // in one layer
	ImageReserve     = 2 * GiB            // what images leave free if they have a filesystem of their own
	JobAge           = 7 * 24 * time.Hour // the default: how long an ended job is kept
	TaskFilesAge     = time.Hour          // how long the working directory of an ended task is
	JobRestartLease  = 30 * time.Second   // of a node whose daemon has ended and left its tasks to the next
	RestartHold      = 35 * time.Second   // of that node's locks, which must outlast the lease of their tasks
	MaxLocalVolumes  = 4096               // of one user on one node
	LocalVolumesDir  = "volumes"          // in a node's directory
	JobKeepAlone     = 10 * time.Minute   // for which a task with disconnected: keep outlives a daemon that has crashed
	JobLeaseMargin   = time.Second        // a node's tasks are dead this long before its lease ends by its own clock
	JobRenewSilent   = 15 * time.Second   // how long the leader renews the lease of a node that cannot reach it
	FirstDynamicPort = 61000              // up to 65535: above those that Linux gives to outgoing connections

	MaxInFlightPerClient = 4096 // mutations a client may have unanswered
	MaxConvoy            = 512  // gets, or puts, of one node that travel together
	MaxScanPage          = 1024 // entries a paged answer may hold
	MaxRecentErrors      = 256  // kept at /dc/.dc/errors
	MaxBlockedReads      = 4096 // reads of streams and waits for locks that block in one mount; one more answers EAGAIN

	// ShortLease is for how long after a lookup the leader keeps other nodes from changing a row or lock file.
	ShortLease = 5 * time.Millisecond
	// LongestShortLease is the most that a lease on a row lasts instead, for a node whose mount is under load.
	LongestShortLease = 50 * time.Millisecond
	// MaxShortLeases is how many such answers a node keeps.
	MaxShortLeases = 1024
	// SmallValueBytes is the size up to which a value is fetched together with its attributes. An open and a read
	// within one ShortLease then take one call to the leader.
	SmallValueBytes = 4 * KiB

	// ReplacePause is how long readers of a row or lock file wait for the next write, or the close, of its replacer.
	ReplacePause = 300 * time.Millisecond
	// MaxReplaceIdle is the sum of the gaps between its writes after which a replacement holds up readers no longer.
	MaxReplaceIdle = time.Second
	// MaxReplaceTime is how long a replacement holds up readers at most. It is less than OpTimeout.
	MaxReplaceTime = 8 * time.Second

	// OpTimeout bounds one operation of the mount: with no quorum it fails with EIO after this.
	OpTimeout = 10 * time.Second
	// MountPatience is how long a request of the mount may take before it is overdue: longer than all deadlines of one in a row. After as long again the daemon ends.
	MountPatience = time.Minute
	// DedupeWindow is how long a command may be retried under its request id, in log time.
	DedupeWindow = 5 * time.Minute
	// SessionTTL is how long a silent node keeps its locks, unless it asked for another time, and its tasks.
	SessionTTL    = 10 * time.Second
	MinSessionTTL = 3 * time.Second // of which the node itself trusts in LockSessionMargin less
	MaxSessionTTL = 5 * time.Minute
)

// Limits of the indexes of tables. They are part of the stored format.
const (
	MaxKVIndexes        = 16 // of a table
	MaxKVIndexNameBytes = 64
	MaxKVIndexValues    = 256 // distinct values of one row in a JSON index; a row with more is left out
	KVIndexStringBytes  = KiB // of a string that count for its order in an index, and the most digits of a number
	// MaxKVIndexWriteBytes bounds the index entries for the arrays that one transaction, rename or load changes.
	MaxKVIndexWriteBytes = 64 * MiB
)

// Limits of the txn files.
const (
	MaxKVPrepared = 1024 // transactions over several groups that have locked rows in one group; further ones wait

	MaxKVHold         = 2 * time.Second // for which one read delays those of a table
	MaxKVTxnReadBytes = 2 * MiB         // values that one transaction of a table gets
	MaxTxnsInFlight   = 1024            // requests of one descriptor that have not run; a further write waits
	MaxTxnAnswerBytes = 32 * MiB        // unread answers of one descriptor; no further request runs
	// TxnThreadWait is how long a thread that only reads a descriptor waits for another to write, and the reverse.
	TxnThreadWait = 2 * time.Second
)
