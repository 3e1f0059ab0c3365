package jobspec

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/scheduler/internal/jobname"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// Limits of a spec.
const (
	MaxRetries         = 1000
	MaxNameLength      = jobname.MaxLength
	MaxItems           = 256  // of a list or a mapping, but for the command and env
	MaxVariables       = 4096 // in env
	MaxConstraintBytes = 4096 // of constraints, prefer and spread together
	MaxPorts           = 16
	MaxTime            = 365 * 24 * time.Hour
	MaxGrace           = 5 * time.Minute // preemptors and drains wait for it
	MaxPriority        = 100
	MaxWarnings        = 50 // that are shown of one spec
)

// A Spec is what a job asks for, with defaults filled in. What each field means is said in keys.go.
type Spec struct {
	Name        string
	Kind        work.Job_Kind
	Count       int
	First, Step int   // of an array: task i has DC_INDEX First + i*Step
	Indexes     []int // in their place, of an array whose indexes are not evenly spaced
	Parallel    int
	After       []Dependency
	Schedule    string

	Command []string
	Args    []string // nil without the key; an empty list removes the Cmd of an image
	User    string
	Script  string
	Image   string
	Host    bool
	Env     map[string]string
	Mounts  map[string]bool // by path below /dc: whether it may be changed
	Volumes []Volume        // sorted by target
	Ports   []Port
	Metrics string   // the name of the port whose /metrics is scraped
	Secrets []string // names in /dc/auth/secrets

	Programs []*Program // those of before and then the sidecars, each in the order of the spec
	Scratch  []string   // sorted paths

	MetricsPath string // that is scraped in the place of /metrics, unless it is empty

	OwnUsers bool // a task without an image is root of a user namespace with its owner's range of ids
	NoPoll   bool // a task's own connection to /dc reports every file as ready

	Devices      []string // sorted names in CDI specs
	WantsAllGPUs bool     // only in a spec that is not accepted yet; see [Submission.SetGPUs]

	Docker  Docker
	Ulimits []Ulimit // sorted by name

	ReachableUnready bool // peers and published ports reach a private task that is not ready

	Private         bool     // tasks have a network of their own
	Connect, Accept []string // the services that they reach, and the jobs that reach them

	Hosts     []Alias       // sorted by host name
	ExposeAll bool          // the jobs in Accept reach every TCP port
	PortMap   map[int]int   // if not empty, only these of them; each leads to the port that is its value
	Publish   []Publication // those of one port are adjacent
	Egress    bool
	Ingress   []Route // sorted by host and path

	Tmpfs         []string // sorted paths in the image
	ShmMiB        int64    // the size of /dev/shm; 0: the kernel's default
	NoImageHealth bool     // the image's Healthcheck is ignored

	Workdir               string
	Stdin, Stdout, Stderr string // file name patterns: see [Spec.Path]
	Append                bool
	Slurm                 bool // tasks get [Spec.SlurmEnv]

	Verbatim    bool              // $NAME in commands is not expanded
	SecretFiles map[string]string // by name in Secrets, its file in /run/secrets if that is called otherwise
	Limit       work.Amount       // of CPU and memory; 0 for the default; see [Spec.MemoryLimit]

	Need        work.Amount
	OOMFail     bool // see [Spec.FailsOnOOM]
	Pids        int
	Time, Grace time.Duration
	Retries     int
	NoRequeue   bool
	MaxFailures int

	StopSignal       int  // 0: the image's, or TERM
	KeepDisconnected bool // tasks outlive their node's lease

	Constraints, Prefer             []Constraint
	Spread                          string
	Input                           []string
	Priority                        int
	Distinct, Together, Preemptible bool

	MapReduce MapReduce
	Sbatch    Sbatch

	PullSecret string // has the credentials for the registry of Image

	Health, Live Check
	Update       Update
	Restart      Restart
}

// A Dependency is a job that must have ended before.
type Dependency struct {
	Name string
	On   work.Dependency_On
}

// A Port has the Number 0 if the node is to choose it.
type Port struct {
	Name   string
	Number int
}

// A Check asks whether a task is well, in at most one of four ways.
type Check struct {
	HTTP, TCP                string
	Command                  []string
	Port                     string
	Interval, Timeout, Grace time.Duration
	Failures                 int

	StartInterval time.Duration `json:",omitempty"` // replaces Interval within Grace, until the check first passes
	GRPC          string        `json:",omitempty"` // the name of a port
}

// Wanted tells whether the spec has the check.
func (c *Check) Wanted() bool {
	return c.HTTP != "" || c.TCP != "" || c.GRPC != "" || len(c.Command) > 0
}

// Update says how a service's tasks are replaced.
type Update struct {
	Parallel, Canary  int
	Surge             int
	Healthy, Deadline time.Duration
	Rollback, Promote bool
}

// Restart says when and where a task that has failed runs again.
type Restart struct {
	On            work.Shape_Restart
	Attempts      int
	Within, Delay time.Duration
}

func defaults() *Spec {
	check := Check{Interval: 5 * time.Second, Timeout: 2 * time.Second, Failures: 3}
	live := check
	live.Grace = 30 * time.Second
	return &Spec{
		Count: 1, Step: 1, Env: map[string]string{}, Mounts: map[string]bool{}, Need: work.Amount{work.CPU: 100, work.Memory: 64, work.Slots: 1},
		Pids: 4096, Grace: 10 * time.Second, Priority: 50, Health: check, Live: live,
		Update:  Update{Parallel: 1, Healthy: 10 * time.Second, Deadline: 5 * time.Minute, Rollback: true},
		Restart: Restart{Attempts: 3, Within: 10 * time.Minute, Delay: time.Second},

		MapReduce: MapReduce{SplitBytes: defaultSplitBytes},
		Sbatch:    Sbatch{Nodes: 1, Tasks: 1, CPUsPerTask: 1},
	}
}

// Port gives the position of a port, of the first for ""; -1 if there is none.
func (s *Spec) Port(name string) int {
	return slices.IndexFunc(s.Ports, func(p Port) bool { return name == "" || p.Name == name })
}

// StaticPorts are those of the host that the spec gives a number.
func (s *Spec) StaticPorts() (ports []uint32) {
	onHost := s.Ports
	if s.Private {
		onHost = s.PublishedPorts()
	}
	for _, p := range onHost {
		if p.Number != 0 && !slices.Contains(ports, uint32(p.Number)) { // it may be published for TCP and for UDP
			ports = append(ports, uint32(p.Number))
		}
	}
	return ports
}

// Labels by which nodes say what they can run.
const (
	SandboxLabel = "sandbox"
	ImagesLabel  = "images"
)

// HostOnlyLabel is "true" on a node whose sandboxes do not work, so that it can run only tasks with host: true.
// It is "root" if that holds only for tasks without an image that run as the host's root.
const HostOnlyLabel = "dc.host-only"

// Requires gives the constraints, with those that other keys imply.
func (s *Spec) Requires() []Constraint {
	all := slices.Clone(s.Constraints)
	if s.Image != "" || s.programsHaveImages() {
		all = append(all, Constraint{ImagesLabel, "==", "true"})
	}
	if len(s.Secrets) > 0 || len(s.Mounts) > 0 || len(s.Volumes) > 0 || s.Private || s.OwnUsers ||
		len(s.Scratch) > 0 || s.programsNeedSandbox() {
		all = append(all, Constraint{SandboxLabel, "==", "true"})
	}
	if s.HasDisk() || s.HasSnapshot() {
		all = append(all, Constraint{DisksLabel, "==", "true"})
	}
	return append(all, s.deviceConstraints()...)
}

// Shape is what the state machine needs of s.
func (s *Spec) Shape() *work.Shape {
	alike := s.WithoutLivePeers()
	alike.Name, alike.Count, alike.Parallel, alike.After, alike.Update = "", 1, 0, nil, Update{}
	alike.PullSecret = ""
	digest := sha256.Sum256(alike.YAML())
	shape := &work.Shape{
		Kind: s.Kind, Count: uint32(s.Count), Need: s.Need.Slice(), Ports: s.StaticPorts(), Preemptible: s.Preemptible, Retries: uint32(s.Retries),
		WithinMs: s.Restart.Within.Milliseconds(), DelayMs: s.Restart.Delay.Milliseconds(), Canary: s.Update.Canary > 0, Together: s.Together, Digest: digest[:16],
		HealthyMs: s.Update.Healthy.Milliseconds(), Restart: s.Restart.On, NoRequeue: s.NoRequeue,
	}
	shape.Surge, shape.ForwardOnly = uint32(s.Update.Surge), s.ForwardOnly()
	if s.FromSbatch() {
		shape.Sbatch = s.Summary()
		if s.Indexes != nil { // every command about the job decodes its shape
			shape.Sbatch.Indexes, shape.Sbatch.Step = nil, 0
		}
	}
	if s.MapReduce.Enabled {
		shape.Stages = &work.Stages{Reducers: uint32(s.MapReduce.Reducers)}
	}
	for _, d := range s.After {
		shape.After = append(shape.After, &work.Dependency{Name: d.Name, On: d.On})
	}
	return shape
}

// A Constraint compares a label of a node with a value: by == and != as text, where | separates alternatives, by < <= > >= as numbers.
type Constraint struct {
	Label, Op, Value string
}

var constraintForm = lazyregexp.New(`(?s)^\s*([A-Za-z_][A-Za-z0-9_./-]*)\s*(==|!=|<=|>=|<|>)(.*)$`)

func parseConstraint(text string) (Constraint, error) {
	m := constraintForm.FindStringSubmatch(text)
	if m == nil {
		return Constraint{}, fmt.Errorf("%q is not LABEL == VALUE (or != < <= > >=)", text)
	}
	c := Constraint{m[1], m[2], strings.TrimSpace(m[3])}
	if _, err := strconv.ParseFloat(c.Value, 64); err != nil && c.Numeric() {
		return c, fmt.Errorf("%s compares numbers, and %q is not a number", c.Op, c.Value)
	}
	return c, nil
}

// Numeric tells whether c compares numbers.
func (c Constraint) Numeric() bool { return c.Op != "==" && c.Op != "!=" }

// Alternatives are the values that one which does not is about.
func (c Constraint) Alternatives() iter.Seq[string] {
	return func(yield func(string) bool) {
		for one := range strings.SplitSeq(c.Value, "|") {
			if !yield(strings.TrimSpace(one)) {
				return
			}
		}
	}
}

// Matches tells whether a node whose label has that value satisfies c; a missing label is "".
func (c Constraint) Matches(value string) bool {
	if !c.Numeric() {
		for one := range c.Alternatives() {
			if one == value {
				return c.Op == "=="
			}
		}
		return c.Op == "!="
	}
	have, err := strconv.ParseFloat(value, 64)
	want, _ := strconv.ParseFloat(c.Value, 64)
	return err == nil && (have < want && c.Op[0] == '<' || have > want && c.Op[0] == '>' || have == want && len(c.Op) == 2)
}

func (c Constraint) String() string { return c.Label + " " + c.Op + " " + c.Value }
