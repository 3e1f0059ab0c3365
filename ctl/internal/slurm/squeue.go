package slurm

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"missingos/srv/dc/work"
)

const (
	queueFormat     = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
	longQueueFormat = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
	queueOrder      = "P,t"
)

var queueFields = fields[jobRow]{
	{"%a", "Account", "ACCOUNT", 0, jobRow.account},
	{"%F", "ArrayJobID", "ARRAY_JOB_ID", 0, func(r jobRow) string { return fmt.Sprint(r.job.ID) }},
	{"%K", "ArrayTaskID", "ARRAY_TASK_ID", 0, func(r jobRow) string { return cmp.Or(r.arrayTasks(), "N/A") }},
	{"%B", "BatchHost", "EXEC_HOST", 0, func(r jobRow) string { return cmp.Or(r.batchHost(), "n/a") }},
	{"", "Cluster", "CLUSTER", 0, fixed[jobRow](clusterName)},
	{"%o", "Command", "COMMAND", 0, func(r jobRow) string { return orNull(r.job.Command) }},
	{"%k", "Comment", "COMMENT", 0, func(r jobRow) string { return orNull(r.job.Comment) }},
	{"", "cpus-per-task", "CPUS_PER_TASK", 0, func(r jobRow) string { return fmt.Sprint(r.job.CPUsPerTask) }},
	{"%E", "Dependency", "DEPENDENCY", 0, jobRow.dependency},
	{"%e", "EndTime", "END_TIME", 0, jobRow.queueEnd},
	{"%G", "GroupID", "GROUP", 0, decimal(jobRow.gid)},
	{"%g", "GroupName", "GROUP", 0, jobRow.groupName},
	{"%i", "JobArrayID", "JOBID", 0, jobRow.shownID},
	{"%A", "JobID", "JOBID", 0, jobRow.shownRawID},
	{"%c", "MinCpus", "MIN_CPUS", 0, decimal(jobRow.coresPerNode)},
	{"%m", "MinMemory", "MIN_MEMORY", 0, func(r jobRow) string { return work.Memory.Format(r.memoryPerNode()) }},
	{"%d", "MinTmpDisk", "MIN_TMP_DISK", 0, func(r jobRow) string { return work.Disk.Format(r.job.Need.DiskMiB) }},
	{"%j", "Name", "NAME", 0, func(r jobRow) string { return r.job.Name }},
	{"%N", "NodeList", "NODELIST", 0, jobRow.nodeList},
	{"%C", "NumCPUs", "CPUS", 0, decimal(jobRow.cores)},
	{"%D", "NumNodes", "NODES", 0, decimal(jobRow.nodeCount)},
	{"", "NumTasks", "TASKS", 0, func(r jobRow) string { return fmt.Sprint(r.job.Processes) }},
	{"%P", "Partition", "PARTITION", 0, jobRow.partition},
	{"%q", "QOS", "QOS", 0, fixed[jobRow](onlyQOS)},
	{"%r", "Reason", "REASON", 0, jobRow.why},
	{"%R", "ReasonList", "NODELIST(REASON)", 0, jobRow.nodesOrReason},
	{"", "Requeue", "REQUEUE", 0, decimal(jobRow.requeue)},
	{"", "RestartCnt", "RESTART_COUNT", 0, func(r jobRow) string { return fmt.Sprint(r.restarts) }},
	{"%S", "StartTime", "START_TIME", 0, func(r jobRow) string { return formatDate(r.expectedStartMs(), "N/A") }},
	{"%T", "State", "STATE", 0, func(r jobRow) string { return string(r.state) }},
	{"%t", "StateCompact", "ST", 0, func(r jobRow) string { return stateCodes[r.state] }},
	{"", "StdErr", "STDERR", 0, jobRow.stderr},
	{"", "StdIn", "STDIN", 0, jobRow.stdin},
	{"", "StdOut", "STDOUT", 0, jobRow.stdout},
	{"%V", "SubmitTime", "SUBMIT_TIME", 0, jobRow.submitted},
	{"%L", "TimeLeft", "TIME_LEFT", 0, func(r jobRow) string { return r.limited(r.left(), shortClock) }},
	{"%l", "TimeLimit", "TIME_LIMIT", 0, func(r jobRow) string { return r.limited(r.limit(), shortClock) }},
	{"%M", "TimeUsed", "TIME", 0, func(r jobRow) string { return shortClock(r.elapsed()) }},
	{"", "tres-alloc tres", "TRES_ALLOC", 0, jobRow.resources},
	{"%b", "tres-per-node gres", "TRES_PER_NODE", 0, jobRow.gpusPerNode},
	{"%U", "UserID", "UID", 0, decimal(jobRow.uid)},
	{"%u", "UserName", "USER", 0, jobRow.userName},
	{"%Z", "WorkDir", "WORK_DIR", 0, func(r jobRow) string { return orNull(r.workdir()) }},
}

// onlyQOS is the name of Slurm's default quality of service. There are no others here.
const onlyQOS = "normal"

var queueNumbers = map[string]func(jobRow) int64{
	"%i": func(r jobRow) int64 { return int64(r.job.ID)<<20 | int64(r.task) },
	"%A": func(r jobRow) int64 { return int64(r.rawID) },
	"%F": func(r jobRow) int64 { return int64(r.job.ID) },
	"%K": func(r jobRow) int64 { return int64(r.index) },
	"%d": func(r jobRow) int64 { return r.job.Need.DiskMiB },
	"%c": jobRow.coresPerNode, "%C": jobRow.cores, "%D": jobRow.nodeCount, "%m": jobRow.memoryPerNode,
	"%G": jobRow.gid, "%U": jobRow.uid, "%M": jobRow.elapsed, "%l": jobRow.limit, "%L": jobRow.left,
}

func (r jobRow) nodesOrReason() string {
	if r.reason != "" {
		return "(" + r.reason + ")"
	}
	return r.nodeList()
}

func (r jobRow) queueEnd() string {
	if r.state.onNodes() {
		return formatDate(r.expectedEndMs(), "NONE")
	}
	return formatDate(r.endMs, "N/A")
}

// A queueCall is a command line of squeue.
type queueCall struct {
	filter
	look
	long, unfolded bool
	columns        []column[jobRow]
	order          func(a, b jobRow) int
}

func squeue(ctx context.Context, e *Env, args []string) error {
	v := e.viewer()
	c, err := e.readQueueCall(args, v.now)
	if err != nil {
		return err
	}
	jobs, err := e.jobs(ctx, c.query)
	if err != nil {
		return err
	}
	if len(c.ids) == 1 && len(jobs) == 0 {
		if known, err := e.jobs(ctx, query{ids: []jobID{{number: c.ids[0].number}}}); len(known) == 0 {
			return cmp.Or(err, e.unknownJob())
		}
	}
	return c.print(e.Stdout, v, jobs)
}

// unknownJob prints the line by which programs see that a job is gone.
func (e *Env) unknownJob() error {
	fmt.Fprintln(e.Stderr, "slurm_load_jobs error: Invalid job id specified")
	return exitStatus(1)
}

func (e *Env) readQueueCall(args []string, now time.Time) (*queueCall, error) {
	c, format, order := &queueCall{}, formatChoice{}, cmp.Or(e.getenv("SQUEUE_SORT"), queueOrder)
	err := e.parseWithoutOperands(append(format.options(), []option{
		{"long", 'l', "", "show the state in full, and the time limit", setFlag(&c.long)},
		{"noheader", 'h', "", "print no header", setFlag(&c.noHeader)},
		{"array", 'r', "", "print a line for each pending element of an array", setFlag(&c.unfolded)},
		{"sort", 'S', "LETTERS", "sort by these fields; - before one reverses it", setText(&order)},
		{"jobs", 'j', "IDS", "only these jobs", setJobIDs(&c.ids)},
		{"user", 'u', "USERS", "only these users' jobs", e.setUsers(&c.uids)},
		{"users", 0, "USERS", "", e.setUsers(&c.uids)},
		{"me", 0, "", "only your jobs", setFlag(&c.mine)},
		{"name", 'n', "NAMES", "only jobs with these names", setList(&c.names)},
		{"states", 't', "STATES", "only jobs in these states, or all; ended ones for 5 minutes", setStates(&c.states)},
		{"partition", 'p', "NAMES", "only jobs in these partitions", setList(&c.partitions)},
		{"partitions", 0, "NAMES", "", setList(&c.partitions)},
		{"account", 'A', "NAMES", "only jobs of these accounts", setList(&c.accounts)},
		{"nodelist", 'w', "NODES", "only jobs on these nodes", setNodeNames(&c.nodes)},
		{"all", 'a', "", "", ignore},
		{"local", 0, "", "", ignore},
		clustersOption(), jsonOption("query"), queueFields.helpOption(e, 0),
	}...), args)
	if err != nil {
		return nil, err
	}
	switch {
	case format.text != "":
	case c.long:
		format = formatChoice{text: longQueueFormat}
	case e.getenv("SQUEUE_FORMAT") == "" && e.getenv("SQUEUE_FORMAT2") != "":
		format = formatChoice{e.getenv("SQUEUE_FORMAT2"), true}
	default:
		format = formatChoice{text: cmp.Or(e.getenv("SQUEUE_FORMAT"), queueFormat)}
	}
	if c.columns, err = queueFields.chosenFormat(format); err != nil {
		return nil, err
	}
	for i, column := range c.columns {
		c.columns[i].uncut = column.right && column.field.in("lLM") // as in Slurm
	}
	if len(c.states) == 0 {
		c.states = []state{pending, running, suspended, completing}
	}
	if slices.ContainsFunc(c.states, state.ended) {
		c.since = now.Add(-minJobAge)
	}
	c.order, err = queueFields.sortOrder(order, queueNumbers)
	return c, err
}

func (e *Env) parseWithoutOperands(options []option, args []string) error {
	operands, err := e.parse(options, args, anywhere)
	if err == nil && len(operands) > 0 {
		return slurmErrorf("Unrecognized option: %.60s", operands[0])
	}
	return err
}

func (c *queueCall) print(out io.Writer, v *viewer, jobs []job) error {
	rows := v.rows(jobs, !c.unfolded, func(el *element) bool { return among(c.states, el.state) && c.passes(el) })
	slices.SortStableFunc(rows, c.order)
	if c.long && !c.noHeader {
		fmt.Fprintln(out, v.now.Format(headLayout))
	}
	return printTable(out, c.look, c.columns, rows)
}
