package unattended

// A Kind is a kind of background work. Its value is the name of its alert. docs/monitoring.md lists them.
type Kind string

// The kinds.
const (
	Snapshots     Kind = "snapshots-failing"
	SnapshotLimit Kind = "snapshot-limit" // a prediction, which is an alert at once
	Scrapes       Kind = "scrape-failing"
	Files         Kind = "file-maintenance-failing"
	Tables        Kind = "table-maintenance-failing"
	Topics        Kind = "topic-maintenance-failing"
	Locks         Kind = "lock-maintenance-failing"
	Jobs          Kind = "job-maintenance-failing"
	Cluster       Kind = "cluster-maintenance-failing"
	Blocks        Kind = "block-maintenance-failing"
	Replicas      Kind = "replica-maintenance-failing"
	Tasks         Kind = "task-cleanup-failing"
	Trims         Kind = "trim-failing"
	GPUs          Kind = "gpu-missing"
	LocalState    Kind = "local-state-failing"
	Archive       Kind = "archive-failing"
	SpanExport    Kind = "span-export-failing"
	Listeners     Kind = "listener-failing"
	S3            Kind = "s3-maintenance-failing"
	Addresses     Kind = "address-unheld"
	AddressHook   Kind = "address-hook-failing"
)

const (
	checkGroup = "see with `dcctl status` that all groups have a leader and all nodes have space, and read `dcctl log`"
	checkNode  = "check the free space, the permissions and the drives of that node's directory, and read `dcctl log`"
)

var actions = map[Kind]string{
	Snapshots: "at a limit, drop snapshots or lower `keep` in the .dc/ctl of the owner's directories; " +
		"otherwise see `dcctl status`",
	SnapshotLimit: "drop snapshots, or lower `keep` in the .dc/ctl of directories that have a schedule",
	Scrapes:       "have the job serve /metrics on the port that `metrics` names in its spec, or remove that key",
	Files:         checkGroup,
	Tables:        checkGroup,
	Topics:        checkGroup,
	Locks:         checkGroup,
	Jobs:          checkGroup,
	Cluster:       checkGroup,
	Blocks:        "see `dcctl disk ls` and `dcctl data status`, and read `dcctl log`",
	Replicas:      checkNode,
	Tasks:         "remove on that node what is in the way, such as a mount or an immutable file; see `dcctl log`",
	Trims:         "read `dmesg` on that node, and restart the jobs that have the disk, so that it is mounted again",
	GPUs:          "load the driver on that node, or generate its CDI spec again; see `dcctl doctor`",
	LocalState:    checkNode,
	Archive:       "see with `dcctl data status` that /dc/data has space and can be written from that node",
	SpanExport:    "repair the collector, or correct `dcd run --otlp`",
	Listeners:     "free the port, or repair the files of the certificate before the one in use expires",
	S3:            "read `dcctl job logs s3`, and remove the cause; the next attempt is within about an hour",
	Addresses:     "see `dcctl address ls`, and remove the cause or the address",
	AddressHook:   "repair the program that `dcd run --address-hook` names on that node; it is run again by itself",
}

// Action says what to do about the alert. It is empty if k is no kind.
func (k Kind) Action() string { return actions[k] }
