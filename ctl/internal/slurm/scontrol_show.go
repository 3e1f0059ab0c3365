package slurm

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc/work"
)

// A record is the lines of KEY=VALUE that scontrol shows of a job, a node or a partition.
type record []string

func (r *record) addf(format string, args ...any) {
	*r = append(*r, printable(fmt.Sprintf(format, args...)))
}

func (c *controlCall) printRecords(records []record) error {
	between, after := "\n   ", "\n\n"
	if c.oneLine {
		between, after = " ", "\n"
	}
	w := bufio.NewWriter(c.Stdout)
	for _, r := range records {
		w.WriteString(strings.Join(r, between) + after)
	}
	return w.Flush()
}

// notFound prints to standard output, as Slurm does.
func (c *controlCall) notFound(what, name string) error {
	fmt.Fprintf(c.Stdout, "%s %s not found\n", what, name)
	return exitStatus(1)
}

func (c *controlCall) showJobs(ctx context.Context, args []string) (err error) {
	v := c.viewer()
	q := query{since: v.now.Add(-minJobAge)}
	if len(args) > 0 {
		if q.ids, err = parseJobIDs(args[0]); err != nil {
			return err
		}
	}
	jobs, err := c.jobs(ctx, q)
	switch {
	case err != nil:
		return err
	case len(jobs) == 0 && len(args) > 0:
		return c.unknownJob()
	case len(jobs) == 0:
		_, err = fmt.Fprintln(c.Stdout, "No jobs in the system")
		return err
	}
	var records []record
	for _, row := range v.rows(jobs, true, func(*element) bool { return true }) {
		records = append(records, row.record(c.details))
	}
	return c.printRecords(records)
}

func (r jobRow) record(details bool) (lines record) {
	j, array := r.job, ""
	if j.Array != nil {
		if array = fmt.Sprintf(" ArrayJobId=%d ArrayTaskId=%s", j.ID, r.arrayTasks()); j.Array.Parallel > 0 {
			array += fmt.Sprint(" ArrayTaskThrottle=", j.Array.Parallel)
		}
	}
	lines.addf("JobId=%d%s JobName=%s", r.rawID, array, j.Name)
	lines.addf("UserId=%s(%d) GroupId=%s(%d)", r.userName(), j.UID, r.groupName(), j.GID)
	lines.addf("Account=%s QOS=%s", j.account(), onlyQOS)
	lines.addf("JobState=%s Reason=%s Dependency=%s", r.state, r.why(), r.dependency())
	lines.addf("Requeue=%d Restarts=%d BatchFlag=1 ExitCode=%s", r.requeue(), r.restarts, r.exitCode())
	lines.addf("RunTime=%s TimeLimit=%s", longClock(r.elapsed()), r.limited(r.limit(), longClock))
	lines.addf("SubmitTime=%s", r.submitted())
	lines.addf("StartTime=%s EndTime=%s",
		formatDate(r.expectedStartMs(), "Unknown"), formatDate(r.expectedEndMs(), "Unknown"))
	lines.addf("Partition=%s", j.partition())
	if lines.addf("NodeList=%s", r.nodeList()); len(r.nodes) > 0 {
		lines.addf("BatchHost=%s", r.batchHost())
	}
	lines.addf("NumNodes=%d NumCPUs=%d NumTasks=%d CPUs/Task=%d", r.nodeCount(), r.cores(), j.Processes, j.CPUsPerTask)
	if lines.addf("TRES=%s", r.resources()); details {
		r.addNodeDetails(&lines)
	}
	lines.addf("MinCPUsNode=%d MinMemoryNode=%s MinTmpDiskNode=%s", r.coresPerNode(),
		work.Memory.Format(r.memoryPerNode()), work.Disk.Format(j.Need.DiskMiB))
	lines.addf("Command=%s", orNull(j.Command))
	if lines.addf("WorkDir=%s", orNull(r.workdir())); j.Comment != "" {
		lines.addf("Comment=%s", j.Comment)
	}
	lines.addf("StdErr=%s", r.stderr())
	lines.addf("StdIn=%s", r.stdin())
	lines.addf("StdOut=%s", r.stdout())
	return lines
}

func (c *controlCall) showNodes(ctx context.Context, args []string) error {
	nodes, err := c.nodes(ctx)
	if err != nil {
		return err
	}
	var names []string
	byName := map[string]*node{}
	for i, n := range nodes {
		names, byName[n.name] = append(names, n.name), &nodes[i]
	}
	if len(args) > 0 {
		if names, err = expandHosts(args[0]); err != nil {
			return err
		}
	}
	var records []record
	for _, name := range names {
		if byName[name] == nil {
			return c.notFound("Node", name)
		}
		records = append(records, byName[name].record(c.details))
	}
	return c.printRecords(records)
}

func (n *node) record(details bool) (lines record) {
	state := strings.ToUpper(n.load())
	switch n.state {
	case work.NodeDown:
		state = "DOWN"
	case work.NodeDraining:
		state += "+DRAIN"
	}
	resources := func(cores int64, a work.Amount) string {
		return fmt.Sprintf("cpu=%d,mem=%s%s", cores, work.Memory.Format(a[work.Memory]), gpuResource(a[work.GPU]))
	}
	lines.addf("NodeName=%s CoresPerSocket=1", n.name)
	lines.addf("CPUAlloc=%d CPUEfctv=%d CPUTot=%[2]d", n.usedCores(), n.cores())
	lines.addf("AvailableFeatures=%s", n.features())
	lines.addf("ActiveFeatures=%s", n.features())
	if lines.addf("Gres=%s", n.gres()); details && n.capacity[work.GPU] > 0 {
		lines.addf("GresUsed=%s", n.gresUsed())
	}
	lines.addf("NodeHostName=%s", n.name)
	lines.addf("RealMemory=%d AllocMem=%d Sockets=%d", n.memory(), n.reserved[work.Memory], n.cores())
	lines.addf("State=%s ThreadsPerCore=1 TmpDisk=%d", state, n.disk())
	lines.addf("Partitions=%s", n.partition())
	lines.addf("CfgTRES=%s", resources(n.cores(), n.capacity))
	if n.busy() {
		lines.addf("AllocTRES=%s", resources(n.usedCores(), n.reserved))
	} else {
		lines.addf("AllocTRES=")
	}
	if n.state != work.NodeUp {
		lines.addf("Reason=%s", n.reason())
	}
	return lines
}

func (c *controlCall) showPartitions(ctx context.Context, names []string) error {
	nodes, err := c.nodes(ctx)
	if err != nil {
		return err
	}
	members := map[string][]*node{}
	for i := range nodes {
		members[nodes[i].partition()] = append(members[nodes[i].partition()], &nodes[i])
	}
	if len(names) == 0 {
		names = slices.SortedFunc(maps.Keys(members), comparePartitions)
	}
	var records []record
	for _, name := range names {
		if members[name] == nil {
			return c.notFound("Partition", name)
		}
		records = append(records, nodeRow{name, members[name]}.record())
	}
	return c.printRecords(records)
}

func (r nodeRow) record() (lines record) {
	isDefault, cores := "NO", r.sum((*node).cores)
	if r.partition == defaultPartition {
		isDefault = "YES"
	}
	lines.addf("PartitionName=%s", r.partition)
	lines.addf("AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL")
	lines.addf("AllocNodes=ALL Default=%s", isDefault)
	lines.addf("DefaultTime=NONE")
	lines.addf("MaxNodes=UNLIMITED MaxTime=UNLIMITED MinNodes=0 MaxCPUsPerNode=UNLIMITED")
	lines.addf("Nodes=%s", r.nodeList())
	lines.addf("State=UP TotalCPUs=%d TotalNodes=%d", cores, r.count())
	lines.addf("DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED")
	lines.addf("TRES=cpu=%d,mem=%s,node=%d%s", cores, work.Memory.Format(r.sum((*node).memory)), r.count(),
		gpuResource(r.sum(func(n *node) int64 { return n.capacity[work.GPU] })))
	return lines
}
