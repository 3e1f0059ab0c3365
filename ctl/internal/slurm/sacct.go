package slurm

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	accountingDefault = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"
	accountingBrief   = "JobID,State,ExitCode"
)

// accountingFields are in alphabetical order, which decides what an abbreviation means. Virtual memory is not measured.
var accountingFields = fields[jobRow]{
	{"", "Account", "", 10, jobRow.account},
	{"", "AllocCPUS", "", 10, decimal(jobRow.cores)},
	{"", "AllocNodes", "", 10, onceStarted(decimal(jobRow.nodeCount), "0")},
	{"", "AllocTRES", "", 10, onceStarted(jobRow.resources, "")},
	{"", "AveCPU", "", 10, ofStep(consumed(averageCPU))},
	{"", "AveRSS", "", 10, ofStep(consumed(maxRSS))},
	{"", "AveVMSize", "", 10, fixed[jobRow]("")},
	{"", "Cluster", "", 10, fixed[jobRow](clusterName)},
	{"", "Comment", "", 14, ofJob(func(r jobRow) string { return r.job.Comment })},
	{"", "CPUTime", "", 10, func(r jobRow) string { return longClock(r.coreSeconds()) }},
	{"", "CPUTimeRAW", "", 10, decimal(jobRow.coreSeconds)},
	{"", "Elapsed", "", 10, func(r jobRow) string { return longClock(r.elapsed()) }},
	{"", "ElapsedRaw", "", 10, decimal(jobRow.elapsed)},
	{"", "End", "", 19, func(r jobRow) string { return formatDate(r.endMs, "Unknown") }},
	{"", "ExitCode", "", 8, jobRow.accountedExit},
	{"", "GID", "", 6, ofJob(decimal(jobRow.gid))},
	{"", "Group", "", 9, ofJob(jobRow.groupName)},
	{"", "JobID", "", -12, jobRow.shownID},
	{"", "JobIDRaw", "", -12, jobRow.shownRawID},
	{"", "JobName", "", 10, jobRow.accountedName},
	{"", "MaxRSS", "", 10, ofStep(consumed(maxRSS))},
	{"", "MaxVMSize", "", 10, fixed[jobRow]("")},
	{"", "NCPUS", "", 10, decimal(jobRow.cores)},
	{"", "NNodes", "", 8, decimal(jobRow.nodeCount)},
	{"", "NodeList", "", 15, onceStarted(jobRow.nodeList, "None assigned")},
	{"", "NTasks", "", 8, jobRow.stepTasks},
	{"", "Partition", "", 10, ofJob(jobRow.partition)},
	{"", "QOS", "", 10, ofJob(fixed[jobRow](onlyQOS))},
	{"", "Reason", "", 22, ofJob(jobRow.pendingReason)},
	{"", "ReqCPUS", "", 8, decimal(jobRow.cores)},
	{"", "ReqMem", "", 10, ofJob(jobRow.memory)},
	{"", "ReqNodes", "", 8, decimal(jobRow.nodeCount)},
	{"", "ReqTRES", "", 10, ofJob(jobRow.resources)},
	{"", "Start", "", 19, jobRow.accountedStart},
	{"", "State", "", 10, func(r jobRow) string { return string(r.accountedState()) }},
	{"", "Submit", "", 19, jobRow.submitted},
	{"", "SystemCPU", "", 10, consumed(systemCPU)},
	{"", "Timelimit", "", 10, ofJob(func(r jobRow) string { return r.limited(r.limit(), longClock) })},
	{"", "TimelimitRaw", "", 10, ofJob(func(r jobRow) string { return r.limited(r.limit(), inMinutes) })},
	{"", "TotalCPU", "", 10, consumed(totalCPU)},
	{"", "UID", "", 6, ofJob(decimal(jobRow.uid))},
	{"", "User", "", 9, ofJob(jobRow.userName)},
	{"", "UserCPU", "", 10, consumed(userCPU)},
	{"", "WorkDir", "", 20, ofJob(jobRow.workdir)},
}

// ofJob leaves a field empty in the row of a step.
func ofJob(text func(jobRow) string) func(jobRow) string {
	return func(r jobRow) string {
		if r.batch {
			return ""
		}
		return text(r)
	}
}

func onceStarted(text func(jobRow) string, before string) func(jobRow) string {
	return func(r jobRow) string {
		if r.startMs == 0 {
			return before
		}
		return text(r)
	}
}

func inMinutes(seconds int64) string { return fmt.Sprint((seconds + 59) / 60) }

func (r jobRow) coreSeconds() int64 { return r.cores() * r.elapsed() }

func (r jobRow) accountedName() string {
	if r.batch {
		return "batch"
	}
	return r.job.Name
}

func (r jobRow) stepTasks() string {
	if r.batch {
		return "1"
	}
	return ""
}

func (r jobRow) pendingReason() string {
	if r.state == pending {
		return r.reason
	}
	return "None"
}

func (r jobRow) accountedStart() string {
	if r.state.ended() {
		return formatDate(r.startMs, "None")
	}
	return formatDate(r.startMs, "Unknown")
}

// accountedState is never COMPLETING, which programs do not expect of sacct. A job runs until its processes are gone.
func (r jobRow) accountedState() state {
	switch {
	case r.state == completing:
		return running
	case r.batch && (r.state == timeout || r.state == nodeFail):
		return cancelled
	}
	return r.state
}

func (r jobRow) accountedExit() string {
	if !r.batch && r.state != failed && r.state != outOfMemory {
		return "0:0"
	}
	return r.exitCode()
}

// An accountingCall is a command line of sacct.
type accountingCall struct {
	filter
	look
	fromMs, toMs      int64 // the time window
	noSteps, unfolded bool
	columns           []column[jobRow]
}

func sacct(ctx context.Context, e *Env, args []string) error {
	v := e.viewer()
	c, err := e.readAccountingCall(args, v.now)
	if err != nil {
		return err
	}
	jobs, err := e.jobs(ctx, c.query)
	if err != nil {
		return err
	}
	return c.print(e.Stdout, v, jobs)
}

func (e *Env) readAccountingCall(args []string, now time.Time) (*accountingCall, error) {
	c := &accountingCall{}
	var format []string
	var brief, allUsers bool
	var start, end *time.Time
	setTime := func(p **time.Time) func(string) error {
		return func(text string) error {
			t, err := parseTime(text, now)
			*p = &t
			return err
		}
	}
	err := e.parseWithoutOperands(append(c.accountingOptions(), []option{
		{"delimiter", 0, "TEXT", "use this in place of |", setText(&c.delimiter)},
		{"format", 'o', "FIELDS", "the columns, as NAME[%[-]WIDTH],...", setList(&format)},
		{"fields", 0, "FIELDS", "", setList(&format)},
		{"brief", 'b', "", "show " + accountingBrief, setFlag(&brief)},
		{"allocations", 'X', "", "leave out the steps", setFlag(&c.noSteps)},
		{"array", 0, "", "print a line for each pending element of an array", setFlag(&c.unfolded)},
		{"jobs", 'j', "IDS", "only these jobs", setJobIDs(&c.ids)},
		{"starttime", 'S', "TIME", "only jobs that had not ended by then; by default midnight", setTime(&start)},
		{"endtime", 'E', "TIME", "only jobs that had been submitted by then", setTime(&end)},
		{"state", 's', "STATES", "only jobs that were in these states between those times", setStates(&c.states)},
		{"user", 'u', "USERS", "these users' jobs, and not yours", e.setUsers(&c.uids)},
		{"uid", 0, "USERS", "", e.setUsers(&c.uids)},
		{"allusers", 'a', "", "all users' jobs", setFlag(&allUsers)},
		{"name", 0, "NAMES", "only jobs with these names", setList(&c.names)},
		{"partition", 'r', "NAMES", "only jobs in these partitions", setList(&c.partitions)},
		{"accounts", 'A', "NAMES", "only jobs of these accounts", setList(&c.accounts)},
		{"nodelist", 'N', "NODES", "only jobs on these nodes", setNodeNames(&c.nodes)},
		{"allclusters", 'L', "", "", ignore},
		{"local", 0, "", "", ignore},
		clustersOption(), jsonOption("query"), accountingFields.helpOption(e, 'e'),
	}...), args)
	if err != nil {
		return nil, err
	}
	if brief {
		format = append(format, accountingBrief)
	}
	if allUsers {
		c.uids = nil
	}
	c.mine = !allUsers && len(c.uids)+len(c.ids) == 0 && os.Getuid() != 0
	c.columns, err = accountingFields.accountingFormat(
		cmp.Or(strings.Join(format, ","), e.getenv("SACCT_FORMAT"), accountingDefault))
	return c, cmp.Or(err, c.setWindow(start, end, now))
}

// setWindow fills in the defaults of sacct(1). Where that ends the window now, it has no end here, since the cluster's
// clock may be ahead.
func (c *accountingCall) setWindow(start, end *time.Time, now time.Time) error {
	c.toMs = math.MaxInt64
	if len(c.states) > 0 {
		end = cmp.Or(end, start)
	}
	switch {
	case start != nil:
		c.fromMs = start.UnixMilli()
	case len(c.ids) > 0:
	case len(c.states) > 0:
		c.fromMs = now.UnixMilli()
	default:
		c.fromMs = time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location()).UnixMilli()
	}
	if end != nil && !end.Equal(now) {
		c.toMs = end.Unix()*1000 + 999
	}
	if last := cmp.Or(end, &now); c.fromMs/1000 > last.Unix() {
		return slurmErrorf("Start time (%s) requested is after end time (%s)",
			time.UnixMilli(c.fromMs).Format(dateLayout), last.Format(dateLayout))
	}
	c.since = time.UnixMilli(max(0, c.fromMs))
	return nil
}

// inWindow tells whether an element existed in the time window, and was in one of the states then.
func (c *accountingCall) inWindow(el *element) bool {
	// A period that has not begun has the start 0, and one that goes on has the end 0.
	overlaps := func(startMs, endMs int64) bool {
		return startMs != 0 && startMs <= c.toMs && (endMs == 0 || endMs >= c.fromMs)
	}
	if len(c.states) == 0 {
		return overlaps(el.job.SubmittedMs, el.endMs)
	}
	return slices.ContainsFunc(c.states, func(s state) bool {
		switch {
		case s == pending:
			return overlaps(el.job.SubmittedMs, cmp.Or(el.startMs, el.endMs))
		case s == running:
			return el.state != suspended && overlaps(el.startMs, el.endMs)
		case s.ended():
			return s == el.state && overlaps(cmp.Or(el.endMs, el.job.SubmittedMs), el.endMs)
		}
		return s == el.state && overlaps(el.startMs, 0)
	})
}

func (c *accountingCall) print(out io.Writer, v *viewer, jobs []job) error {
	var rows []jobRow
	keep := func(el *element) bool { return c.inWindow(el) && c.passes(el) }
	bySteps := slices.ContainsFunc(c.ids, func(id jobID) bool { return id.step != "" })
	for i := range jobs {
		// An id with a step names only that.
		wants := func(r jobRow, step string) bool {
			return !bySteps || slices.ContainsFunc(jobs[i].namedBy, func(id jobID) bool {
				return (id.step == "" || id.step == step) && id.selects(r.element)
			})
		}
		for _, r := range v.rows(jobs[i:i+1], !c.unfolded, keep) {
			if wants(r, "") {
				rows = append(rows, r)
			}
			if r.batch = true; !c.noSteps && r.startMs != 0 && wants(r, "batch") {
				rows = append(rows, r)
			}
		}
	}
	return printTable(out, c.look, c.columns, rows)
}
