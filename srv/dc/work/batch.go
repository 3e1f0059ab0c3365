package work

// This file has the JSON forms of /dc/jobs/.dc/query and /dc/jobs/.dc/nodes.json. Times are Unix milliseconds.

// MaxBatchQueryItems is how many ids, uids and names a [BatchQuery] may have together.
const MaxBatchQueryItems = 8192

// A BatchQuery selects batch jobs: those that have the IDs, or else the live ones and those that have ended since
// SinceMs. The other fields narrow that.
type BatchQuery struct {
	IDs     []uint64 `json:"ids,omitempty"` // the id of an array's task selects the whole array
	SinceMs *int64   `json:"since_ms,omitempty"`
	UIDs    []uint32 `json:"uids,omitempty"`
	Mine    bool     `json:"mine,omitempty"` // adds the caller to UIDs
	Names   []string `json:"names,omitempty"`
}

// A BatchJob is a line of the answer to a [BatchQuery].
type BatchJob struct {
	ID          uint64 `json:"id"`
	IDs         uint32 `json:"ids,omitempty"` // see Job
	Dir         string `json:"dir"`           // below /dc/jobs
	Name        string `json:"name"`          // as submitted
	UID         uint32 `json:"uid"`
	GID         uint32 `json:"gid"`
	Phase       string `json:"phase"`
	Paused      bool   `json:"paused,omitempty"`
	SubmittedMs int64  `json:"submitted_ms"`
	EndedMs     int64  `json:"ended_ms,omitempty"`

	After       []BatchDependency `json:"after,omitempty"` // those that it still waits for
	Count       uint32            `json:"count"`           // of its tasks
	Need        Quantities        `json:"need"`            // of each
	Array       *BatchArray       `json:"array,omitempty"`
	TimeMs      int64             `json:"time_ms,omitempty"`
	BeginMs     int64             `json:"begin_ms,omitempty"`
	Partition   string            `json:"partition,omitempty"`
	Account     string            `json:"account,omitempty"`
	Processes   uint32            `json:"ntasks"`
	CPUsPerTask uint32            `json:"cpus_per_task"`
	NoRequeue   bool              `json:"no_requeue,omitempty"`

	// These are only for those who may read the job's spec.
	Comment string `json:"comment,omitempty"`
	Command string `json:"command,omitempty"`
	Workdir string `json:"workdir,omitempty"`
	Stdin   string `json:"stdin,omitempty"`
	Stdout  string `json:"stdout,omitempty"`
	Stderr  string `json:"stderr,omitempty"`

	Tasks []BatchTask `json:"tasks"` // ascending; without those that were never placed
}

// A BatchDependency is a job that must end first, and how.
type BatchDependency struct {
	ID uint64 `json:"id"`
	On string `json:"on"`
}

// A BatchArray gives task i the index Indexes[i], or without those First + i*Step.
type BatchArray struct {
	First    int   `json:"first"`
	Step     int   `json:"step"`
	Indexes  []int `json:"indexes,omitempty"`
	Parallel int   `json:"parallel,omitempty"`
}

// A BatchTask is a task of a [BatchJob], and its latest attempt.
type BatchTask struct {
	Task        uint32 `json:"task"`
	State       string `json:"state"`
	Attempt     uint32 `json:"attempt"`
	Node        string `json:"node,omitempty"`
	PlacedMs    int64  `json:"placed_ms,omitempty"`
	EndedMs     int64  `json:"ended_ms,omitempty"`
	Exit        *int32 `json:"exit,omitempty"`
	Ending      bool   `json:"ending,omitempty"` // it is on a node, and is to end
	Lost        bool   `json:"lost,omitempty"`
	TimedOut    bool   `json:"timed_out,omitempty"`
	OutOfMemory bool   `json:"oom,omitempty"`

	// GPUs are their numbers on the node, while it runs. It is a pointer so that BatchTask stays comparable.
	GPUs  *[]uint32  `json:"gpus,omitempty"`
	Usage BatchUsage `json:"usage,omitzero"`
}

// A BatchUsage is what the processes of an ended task of sbatch have used.
type BatchUsage struct {
	UserMicros   int64 `json:"user_micros"`
	SystemMicros int64 `json:"system_micros"`
	MaxRSSBytes  int64 `json:"max_rss_bytes"` // of the largest process
}

// A NodeLine is a line of nodes.json.
type NodeLine struct {
	Name     string            `json:"name"`
	State    string            `json:"state"`
	Capacity Quantities        `json:"capacity"`
	Reserved Quantities        `json:"reserved"`
	Labels   map[string]string `json:"labels"`
	GPUs     []NodeGPU         `json:"gpus,omitempty"` // those that running tasks hold, ascending
}

// A NodeGPU is a GPU in a [NodeLine], and who holds it.
type NodeGPU struct {
	Number uint32 `json:"number"`
	ID     uint64 `json:"id"` // of the job
	Job    string `json:"job"`
	Task   uint32 `json:"task"`
	UID    uint32 `json:"uid"`
}

// Quantities is an [Amount] with names.
type Quantities struct {
	MilliCPU  int64 `json:"cpu_milli"`
	MemoryMiB int64 `json:"memory_mib"`
	DiskMiB   int64 `json:"disk_mib"`
	GPU       int64 `json:"gpu"`
	Tasks     int64 `json:"tasks"`
}

// QuantitiesOf reads a stored amount.
func QuantitiesOf(stored []int64) Quantities {
	a := AmountOf(stored)
	return Quantities{a[CPU], a[Memory], a[Disk], a[GPU], a[Slots]}
}

// Amount returns q as an amount.
func (q Quantities) Amount() Amount {
	return Amount{CPU: q.MilliCPU, Memory: q.MemoryMiB, Disk: q.DiskMiB, GPU: q.GPU, Slots: q.Tasks}
}

// The states of a node.
const (
	NodeUp       = "up"
	NodeDraining = "draining"
	NodeDown     = "down"
)

// State returns one of the states of a node.
func (n *Node) State() string {
	switch {
	case !n.Live:
		return NodeDown
	case n.Draining:
		return NodeDraining
	}
	return NodeUp
}
