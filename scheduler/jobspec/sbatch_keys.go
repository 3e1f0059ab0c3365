package jobspec

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// MaxSbatchText is the longest name, account, partition, comment or command in the section sbatch, in bytes.
const MaxSbatchText = 4096

// Sbatch is the section that the commands sbatch and srun write. It has those of their options that no other key
// stands for.
type Sbatch struct {
	Name, Partition, Account, Comment, Command string

	Nodes, Tasks, CPUsPerTask int
	TasksPerNode              int // 0: the tasks are spread evenly
	Array                     bool

	Hold, NoRequeue, Singleton bool
	BeginMs                    int64 // no task starts earlier; 0 if there is no such time

	Signal Warning
	Mount  string // where the submitter has /dc, if that is elsewhere

	OwnServices bool // its tasks reach services by name as a workspace does
}

// A Warning is the signal that a job gets before its time limit. Its Number is 0 if there is none.
type Warning struct {
	Number int
	Before time.Duration
	Shell  bool // it goes to the script, and not to the processes of srun
}

// FromSbatch tells whether the spec has the section sbatch.
func (s *Spec) FromSbatch() bool { return s.Sbatch.Name != "" }

func (b *Sbatch) keys() []key {
	return []key{
		{"sbatch.name", text(&b.Name, checkSbatchText), "the name that Slurm's commands show; the job is NAME-ID"},
		{"sbatch.partition", text(&b.Partition, checkSbatchText), "the partition that they show"},
		{"sbatch.account", text(&b.Account, checkSbatchText), "the account that they show"},
		{"sbatch.comment", text(&b.Comment, checkSbatchText), "the comment that they show to the owner"},
		{"sbatch.command", text(&b.Command, checkSbatchText), "the script's path that they show to the owner"},
		{"sbatch.nodes", number(&b.Nodes, 1, dc.MaxPlanSteps), "with several, task 0 runs the script, and others wait"},
		{"sbatch.tasks", number(&b.Tasks, 1, dc.MaxJobTasks), "the processes that srun starts by default"},
		{"sbatch.tasks-per-node", number(&b.TasksPerNode, 0, dc.MaxJobTasks), "those on each node; 0 spreads them"},
		{"sbatch.cpus-per-task", number(&b.CPUsPerTask, 1, dc.MaxJobTasks), "the cores of each of them"},
		{"sbatch.array", boolean(&b.Array), "each task is a job of an array"},
		{"sbatch.hold", boolean(&b.Hold), "the job is paused when it is submitted"},
		{"sbatch.requeue", negated(&b.NoRequeue), "a task that is lost or evicted runs again"},
		{"sbatch.singleton", boolean(&b.Singleton), "run after the owner's live jobs with the same sbatch.name"},
		{"sbatch.signal", scalar(textForm, &b.Signal, parseWarning, Warning.String), "[B:]SIGNAL[@SECONDS] before time"},
		{"sbatch.begin", scalar(textForm, &b.BeginMs, parseBegin, formatBegin), "no task starts before this time"},
		{"sbatch.mount", text(&b.Mount, checkTarget), "another path at which tasks find /dc"},
		{"sbatch.own-services", boolean(&b.OwnServices), "tasks reach the owner's private services by name"},
	}
}

func checkSbatchText(v string) error {
	if len(v) > MaxSbatchText {
		return fmt.Errorf("more than %d bytes (MaxSbatchText)", MaxSbatchText)
	}
	return nil
}

func parseBegin(v string) (ms int64, _ error) {
	t, err := time.Parse(time.RFC3339, v)
	if err != nil || t.Unix() <= 0 || t.UTC().Year() > 9999 {
		return 0, fmt.Errorf("%.60q is not a time such as 2030-01-31T16:00:00Z", v)
	}
	return t.Unix() * 1000, nil
}

func formatBegin(ms int64) string {
	if ms == 0 {
		return ""
	}
	return time.UnixMilli(ms).UTC().Format(time.RFC3339)
}

var warningForm = lazyregexp.New(`^(B:)?([^@:]+)(?:@(\d{1,5}))?$`)

// parseWarning reads the value of sbatch --signal.
func parseWarning(v string) (Warning, error) {
	if m := warningForm.FindStringSubmatch(v); m != nil {
		if number, ok := ParseSignal(m[2]); ok {
			return Warning{number, time.Duration(atoi(cmp.Or(m[3], "60"))) * time.Second, m[1] != ""}, nil
		}
	}
	return Warning{}, fmt.Errorf("%.60q is not [B:]SIGNAL[@SECONDS], such as B:USR1@90", v)
}

func (w Warning) String() string {
	switch text := fmt.Sprintf("%d@%d", w.Number, w.Before/time.Second); {
	case w.Number == 0:
		return ""
	case w.Shell:
		return "B:" + text
	default:
		return text
	}
}

func (p *parser) checkSbatch() error {
	where, said := p.seen["sbatch"]
	s, b := p.spec, &p.spec.Sbatch
	switch {
	case !said:
		return nil
	case b.Name == "":
		return refuse(where, "sbatch needs a name")
	case s.Kind != work.Job_BATCH || s.MapReduce.Enabled || s.Image != "" || !s.Slurm:
		return refuse(where, "sbatch is for batch jobs with slurm: true and without an image")
	case b.Nodes > 1 && (b.Array || s.Count != b.Nodes || !s.Together || !s.Distinct):
		return refuse(where, "sbatch.nodes needs the same count, together and distinct, and no array")
	case b.Nodes == 1 && s.Count > 1 && !b.Array:
		return refuse(where, "a job of sbatch with several tasks needs sbatch.array or sbatch.nodes")
	case b.OwnServices && (!s.Egress || len(s.Connect)+len(s.Hosts) > 0):
		return refuse(where, "sbatch.own-services needs network: private and egress: true, and no connect or hosts")
	case b.Tasks < b.Nodes || b.TasksPerNode > 0 && b.Tasks > b.Nodes*b.TasksPerNode:
		return refuse(where, "sbatch: %d tasks cannot be laid out on %d nodes", b.Tasks, b.Nodes)
	}
	s.Name = cmp.Or(s.Name, directoryName(b.Name))
	return nil
}

// Layout returns how many processes srun starts on each node by default. Every node gets at least one.
func (b *Sbatch) Layout() []int {
	layout, left := make([]int, b.Nodes), b.Tasks
	for i := range layout {
		nodes := b.Nodes - i
		layout[i] = min(cmp.Or(b.TasksPerNode, (left+nodes-1)/nodes), left-(nodes-1))
		left -= layout[i]
	}
	return layout
}

// Repeated writes numbers as Slurm does in its variables: 2,2,2,1 is 2(x3),1.
func Repeated(numbers []int) string {
	var parts []string
	for len(numbers) > 0 {
		n := 1
		for n < len(numbers) && numbers[n] == numbers[0] {
			n++
		}
		part := strconv.Itoa(numbers[0])
		if n > 1 {
			part += fmt.Sprintf("(x%d)", n)
		}
		parts, numbers = append(parts, part), numbers[n:]
	}
	return strings.Join(parts, ",")
}

// addSbatchEnv adjusts Slurm's variables to a job of sbatch. The command itself sets those that repeat an option.
func (s *Spec) addSbatchEnv(env map[string]string) {
	b, nodes := &s.Sbatch, strconv.Itoa(s.Sbatch.Nodes)
	env["SLURM_JOB_NAME"], env["SLURM_JOB_NUM_NODES"], env["SLURM_NNODES"] = b.Name, nodes, nodes
	env["SLURM_TASKS_PER_NODE"] = Repeated(b.Layout())
	if b.Nodes > 1 {
		env["SLURM_JOB_CPUS_PER_NODE"] += "(x" + nodes + ")"
	}
	for _, name := range []string{"SLURM_NTASKS", "SLURM_NPROCS", "SLURM_MEM_PER_NODE"} {
		delete(env, name)
	}
}

// Summary returns what Slurm's commands show of a batch job.
func (s *Spec) Summary() *work.Sbatch {
	b := &s.Sbatch
	summary := &work.Sbatch{
		Name: b.Name, Partition: b.Partition, Account: b.Account, Comment: b.Comment, Command: b.Command,
		Nodes: uint32(b.Nodes), Tasks: uint32(b.Tasks), CpusPerTask: uint32(b.CPUsPerTask),
		TimeMs: s.Time.Milliseconds(), Hold: b.Hold, NoRequeue: b.NoRequeue, Singleton: b.Singleton, BeginMs: b.BeginMs,
		Array: s.isArray(), First: uint32(s.First), Step: uint32(s.Step), Parallel: uint32(s.Parallel),
		Workdir: s.Workdir, Stdin: s.Stdin, Stdout: s.Stdout, Stderr: s.Stderr,
	}
	for _, index := range s.Indexes {
		summary.Indexes = append(summary.Indexes, uint32(index))
	}
	return summary
}
