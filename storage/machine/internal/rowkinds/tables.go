package rowkinds

// Reasons that several kinds share.
const (
	sessionsEnd = "all sessions end, so that no lock is held by a program of the old cluster"
	ephemeral   = "ephemeral files go with their sessions"
	historyGoes = "revisions jump to the floor, and a history cannot have a gap"
	jobsStop    = "jobs are stopped, and their tasks leave the old nodes"
)

// shard has the rows that package storage keeps beside those of every state machine. No restore deletes any.
var shard = Table{prefix: "!", kinds: []kind{
	{'a', "the last applied entry", restored, "the edits of the restore are further entries"},
	{'e', "the results of recent requests", restored, "they expire by the clock of the restore"},
	{'f', "the last fencing token of each lock", restored, "it is raised to the floor"},
	{'s', "segments of topics and of the history of locks", restored, "those of the history go with it"},
	{'v', "chunks of large values", restored, "they follow their rows"},
}}

// Meta has the rows of the group meta.
var Meta = Table{kinds: []kind{
	{'a', "the mode, the policy and the protocols", restored, ""},
	{'u', "users", restored, ""},
	{'p', "groups of users", restored, ""},
	{'s', "sealed secrets", restored, ""},
	{'d', "names of tables and topics", restored, ""},
	{'i', "descriptors of tables and topics", restored, ""},
	{'m', "the gids that users have from their groups", rebuilt, "a cluster that 0.15 has restored lacks them"},
	{'c', "the cluster's id, counters, authority and keys", rebuilt, "only the counters and the keys of secrets go on"},
	{'g', "Raft groups", rebuilt, "they keep their ids and settings, and are placed on the new node"},
	{'n', "nodes", rebuilt, "the new node is the only one, so that an old one cannot take part with its later state"},
	{'t', "join tokens", dropped, "they name the old authority"},
	{'j', "uses of join tokens", dropped, "they go with the tokens"},
	{'l', "logins and web sessions", dropped, "each belongs to an old node, and may have ended since the backup"},
}}

// Data has the rows of the groups of /dc/data.
var Data = Table{prefix: "\x00\x00", kinds: []kind{
	{'I', "inodes", restored, ""},
	{'D', "entries of directories", restored, ""},
	{'L', "hard links", restored, ""},
	{'C', "extents", restored, ""},
	{'A', "marks of inline extents", restored, ""},
	{'X', "extended attributes", restored, ""},
	{'B', "blocks", restored, "they are on the new node, or still in the backup"},
	{'F', "changes of layout that are under way", restored, ""},
	{'P', "inodes without a name", restored, ""},
	{'R', "trees that are being removed", restored, ""},
	{'Z', "trashes", restored, ""},
	{'J', "whether a trash has been used", restored, ""},
	{'Q', "counts of quotas", restored, ""},
	{'U', "totals", restored, ""},
	{'E', "schedules of snapshots", restored, ""},
	{'W', "the catalog of snapshots", restored, ""},
	{'Y', "the list of snapshots", restored, ""},
	{'V', "earlier versions of rows", restored, ""},
	{'O', "the highest tag of a version", restored, ""},
	{'M', "the group's slots", restored, ""},
	{'T', "decisions of changes across groups", restored, ""},
	{'N', "whether slots move by themselves", restored, ""},
	{'K', "the epoch of file locks", restored, ""},
	{'G', "blocks that nodes are to delete", dropped, "the nodes are gone, and the backup has no such block"},
	{'S', "sessions of file locks", dropped, "they belong to the old nodes' mounts"},
	{'H', "delegations for write-back", dropped, "they belong to the old nodes' mounts"},
}}

// KV has the rows of the groups of /dc/kv.
var KV = Table{kinds: []kind{
	{'r', "rows", restored, ""},
	{'p', "packs of rows", restored, ""},
	{'e', "the extent of a table's packs", restored, ""},
	{'t', "tables and their settings", restored, "their history can no longer be read"},
	{'z', "the ids of dropped tables", restored, ""},
	{'s', "the group's revision and totals", restored, "the revision is raised to the floor"},
	{'g', "ranges", restored, ""},
	{'b', "the starts of ranges", restored, ""},
	{'x', "times of expiry", restored, ""},
	{'h', "replaced rows of the history", restored, ""},
	{'c', "changes of the history", restored, ""},
	{'v', "earlier versions of rows", restored, ""},
	{'w', "removed rows in a trash", restored, ""},
	{'y', "entries of JSON indexes", restored, ""},
	{'d', "queues of text indexes", restored, ""},
	{'f', "records of text indexes", restored, ""},
	{'u', "claims on unique values", restored, ""},
	{'o', "the range that is leaving", restored, ""},
	{'m', "concluded moves of ranges", restored, ""},
	{'n', "intents of renames", restored, ""},
	{'l', "rows that have such an intent", restored, ""},
	{'q', "receipts of renames", restored, ""},
	{'i', "rows that a transaction has locked", restored, ""},
	{'j', "prepared transactions", restored, ""},
	{'k', "outcomes of transactions", restored, ""},
	{'a', "the nodes that may have read leases", dropped, "the nodes are gone"},
}}

// Lock has the rows of the group lock.
var Lock = Table{kinds: []kind{
	{'r', "the revision and totals", restored, "the revision is raised to the floor"},
	{'f', "files and directories", restored, ephemeral},
	{'c', "values", restored, ephemeral},
	{'k', "keys of the etcd protocol, in order", restored, ephemeral},
	{'T', "leases of the etcd protocol", restored, ""},
	{'A', "keys that are attached to those", restored, ""},
	{'s', "sessions", dropped, sessionsEnd},
	{'n', "the sessions of each node", dropped, sessionsEnd},
	{'o', "what a session has", dropped, sessionsEnd},
	{'l', "queues of locks", dropped, sessionsEnd},
	{'h', "holders", dropped, sessionsEnd},
	{'w', "waiters", dropped, sessionsEnd},
	{'d', "lock-delays", dropped, sessionsEnd},
	{'e', "holders of ephemeral files", dropped, sessionsEnd},
	{'v', "the history", dropped, historyGoes},
	{'x', "parts of large revisions of the history", dropped, historyGoes},
	{'p', "the index of the history by path", dropped, historyGoes},
	{'g', "deleted keys of the history", dropped, historyGoes},
}}

// Topic has the rows of the groups of /dc/topics.
var Topic = Table{kinds: []kind{
	{'S', "totals", restored, ""},
	{'T', "topics and their settings", restored, ""},
	{'Z', "ids of dropped topics", restored, ""},
	{'Y', "ids of dropped topics, as bits", restored, ""},
	{'P', "partitions", restored, ""},
	{'I', "the index of segments", restored, ""},
	{'D', "delayed messages", restored, ""},
	{'N', "ids and sequences of producers", restored, ""},
	{'G', "consumer groups", restored, "their leases continue above the floor, and those of Kafka do not expire"},
	{'F', "deliveries", restored, "messages that readers held can be delivered again"},
	{'M', "offsets that Kafka's consumers have committed", restored, ""},
	{'L', "the epoch of Kafka's coordinator", restored, ""},
	{'W', "timers", restored, ""},
	{'V', "the last timer that fired", restored, ""},
	{'X', "rows that are to be deleted", restored, ""},
	{'O', "outboxes", restored, ""},
	{'Q', "entries of outboxes", restored, ""},
	{'H', "the next entry from each other group", restored, ""},
	{'R', "results of such entries", restored, ""},
	{'K', "members of Kafka's consumer groups", dropped, "they were connected to the old nodes"},
	{'U', "pieces of a large command", dropped, "its end was not applied, so nobody was answered"},

	{'t', "topics in the legacy format", restored, ""},
	{'b', "batches in the legacy format", restored, ""},
	{'o', "offsets in the legacy format", restored, ""},
	{'g', "consumer groups in the legacy format", restored, ""},
	{'f', "deliveries in the legacy format", restored, ""},
	{'r', "returned messages in the legacy format", restored, ""},
	{'x', "sweeps in the legacy format", restored, ""},
}}

// jobs has the rows of the group jobs. Its restore only edits them.
var jobs = Table{kinds: []kind{
	{'S', "counters", restored, "fencing tokens continue above the floor"},
	{'C', "the settings of /dc/jobs", restored, ""},
	{'J', "jobs", restored, jobsStop},
	{'T', "tasks", restored, jobsStop},
	{'E', "events", restored, jobsStop},
	{'L', "jobs that have not ended", restored, jobsStop},
	{'Z', "jobs that have ended", restored, jobsStop},
	{'D', "jobs that wait for others", restored, jobsStop},
	{'P', "updates that wait for their images", restored, jobsStop},
	{'Q', "tasks that read snapshots", restored, jobsStop},
	{'A', "names of jobs", restored, ""},
	{'R', "runs of each name", restored, ""},
	{'H', "the shapes of versions", restored, ""},
	{'V', "versions and their specs", restored, ""},
	{'N', "nodes", restored, "their leases end, and records of tasks still name them"},
	{'U', "what runs on each node", restored, jobsStop},
	{'X', "holders of exclusive volumes", restored, jobsStop},
	{'B', "the directories above those", restored, jobsStop},
	{'I', "holders of disks", restored, jobsStop},
	{'W', "sources of volumes that are in use", restored, jobsStop},
	{'K', "local volumes", restored, ""},
	{'G', "local volumes that are to be deleted", restored, ""},

	{'s', "counters in the legacy format", restored, ""},
	{'j', "jobs in the legacy format", restored, ""},
	{'i', "ids of jobs in the legacy format", restored, ""},
	{'t', "tasks in the legacy format", restored, ""},
	{'f', "new tasks in the legacy format", restored, ""},
	{'w', "waiting tasks in the legacy format", restored, ""},
	{'a', "placed tasks in the legacy format", restored, ""},
	{'n', "nodes in the legacy format", restored, ""},
	{'v', "events in the legacy format", restored, ""},
}}
