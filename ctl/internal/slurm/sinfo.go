package slurm

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc/ranges"
	"missingos/srv/dc/work"
)

// cores is how many whole cores jobs can get on the node.
func (n *node) cores() int64 { return n.capacity[work.CPU] / 1000 }

// usedCores is how many of them are not free.
func (n *node) usedCores() int64 {
	return n.cores() - max(0, n.capacity[work.CPU]-n.reserved[work.CPU])/1000
}

func (n *node) memory() int64 { return n.capacity[work.Memory] }
func (n *node) disk() int64   { return n.capacity[work.Disk] }
func (n *node) busy() bool    { return n.reserved[work.Slots] > 0 }

// load is the node's state, were it up.
func (n *node) load() string {
	switch {
	case !n.busy():
		return "idle"
	case n.usedCores() == n.cores():
		return "allocated"
	}
	return "mixed"
}

// nodeStates are Slurm's names, in the order in which sinfo lists them.
var nodeStates = []nodeState{
	{"draining", "drng"},
	{"drained", "drain"},
	{"mixed", "mix"},
	{"allocated", "alloc"},
	{"idle", "idle"},
	{"down", "down"},
}

type nodeState struct{ long, short string }

// stateRank returns the position of the node's state in nodeStates.
func (n *node) stateRank() int {
	long := n.load()
	switch {
	case n.state == work.NodeDown:
		long = "down"
	case n.state == work.NodeDraining && n.busy():
		long = "draining"
	case n.state == work.NodeDraining:
		long = "drained"
	}
	return slices.IndexFunc(nodeStates, func(s nodeState) bool { return s.long == long })
}

// hasState tells whether sinfo -t selects the node by a word. As in Slurm, a drained node is also idle.
func (n *node) hasState(word string) bool {
	words := []string{nodeStates[n.stateRank()].long, nodeStates[n.stateRank()].short, "all"}
	if n.state == work.NodeDraining {
		words = append(words, "drain", n.load())
	}
	return slices.Contains(words, word)
}

func (n *node) reason() string {
	return cmp.Or(map[string]string{work.NodeDown: "Not responding", work.NodeDraining: "drain"}[n.state], "none")
}

// features are the labels that are true.
func (n *node) features() string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(n.labels)), func(k string) bool { return n.labels[k] != "true" })
	return orNull(strings.Join(names, ","))
}

func (n *node) gres() string {
	if n.capacity[work.GPU] == 0 {
		return orNull("")
	}
	return fmt.Sprintf("gpu:%d", n.capacity[work.GPU])
}

// A nodeRow is a line of sinfo. It has no nodes if a filter has left none of its partition.
type nodeRow struct {
	partition string
	nodes     []*node
}

// The fields with these letters do not keep nodes from sharing a row. Those of rangedFields do with --exact.
const (
	summedFields = "ACDFN"
	rangedFields = "cdmzX"
)

var nodeFields = fields[nodeRow]{
	{"", "AllocMem", "ALLOCMEM", 0, ofFirst(func(n *node) string { return fmt.Sprint(n.reserved[work.Memory]) })},
	{"%a", "Available", "AVAIL", 0, fixed[nodeRow]("up")},
	{"%Y", "Cores", "CORES", 0, fixed[nodeRow]("1")},
	{"%c", "CPUs", "CPUS", 0, leastOf((*node).cores)},
	{"%C", "CPUsState", "CPUS(A/I/O/T)", 0, nodeRow.coreStates},
	{"%L", "DefaultTime", "DEFAULTTIME", 0, fixed[nodeRow]("n/a")},
	{"%d", "Disk", "TMP_DISK", 0, leastOf((*node).disk)},
	{"%f", "Features", "AVAIL_FEATURES", 0, ofFirst((*node).features)},
	{"%b", "features_act", "ACTIVE_FEATURES", 0, ofFirst((*node).features)},
	{"%G", "Gres", "GRES", 0, ofFirst((*node).gres)},
	{"", "GresUsed", "GRES_USED", 0, ofFirst((*node).gresUsed)},
	{"%g", "Groups", "GROUPS", 0, fixed[nodeRow]("all")},
	{"%m", "Memory", "MEMORY", 0, leastOf((*node).memory)},
	{"%A", "NodeAI", "NODES(A/I)", 0, func(r nodeRow) string { return strings.Join(r.nodeStates()[:2], "/") }},
	{"%F", "NodeAIOT", "NODES(A/I/O/T)", 0, func(r nodeRow) string { return strings.Join(r.nodeStates(), "/") }},
	{"%n", "NodeHost", "HOSTNAMES", 0, ofFirst(func(n *node) string { return n.name })},
	{"%N", "NodeList", "NODELIST", 0, nodeRow.nodeList},
	{"%D", "Nodes", "NODES", 0, decimal(nodeRow.count)},
	{"%h", "OverSubscribe", "OVERSUBSCRIBE", 0, fixed[nodeRow]("NO")},
	{"%P", "Partition", "PARTITION", 0, nodeRow.markedPartition},
	{"%R", "PartitionName", "PARTITION", 0, func(r nodeRow) string { return r.partition }},
	{"%E", "Reason", "REASON", 0, ofFirst((*node).reason)},
	{"%r", "Root", "ROOT", 0, fixed[nodeRow]("no")},
	{"%s", "Size", "JOB_SIZE", 0, fixed[nodeRow]("1-infinite")},
	{"%z", "SocketCoreThread", "S:C:T", 0, func(r nodeRow) string { return leastOf((*node).cores)(r) + ":1:1" }},
	{"%X", "Sockets", "SOCKETS", 0, leastOf((*node).cores)},
	{"%t", "StateCompact", "STATE", 0, ofFirst(func(n *node) string { return nodeStates[n.stateRank()].short })},
	{"%T", "StateLong", "STATE", 0, ofFirst(func(n *node) string { return nodeStates[n.stateRank()].long })},
	{"%Z", "Threads", "THREADS", 0, fixed[nodeRow]("1")},
	{"%l", "Time", "TIMELIMIT", 0, fixed[nodeRow]("infinite")},
	{"%w", "Weight", "WEIGHT", 0, fixed[nodeRow]("1")},
}

// ofFirst is for a field in which all nodes of a row agree.
func ofFirst(text func(*node) string) func(nodeRow) string {
	return func(r nodeRow) string {
		if len(r.nodes) == 0 {
			return "n/a"
		}
		return text(r.nodes[0])
	}
}

// leastOf shows the least amount of a row's nodes, and + if some have more.
func leastOf(amount func(*node) int64) func(nodeRow) string {
	return func(r nodeRow) string {
		if len(r.nodes) == 0 {
			return "0"
		}
		least := amount(slices.MinFunc(r.nodes, func(a, b *node) int { return cmp.Compare(amount(a), amount(b)) }))
		if slices.ContainsFunc(r.nodes, func(n *node) bool { return amount(n) > least }) {
			return fmt.Sprint(least, "+")
		}
		return fmt.Sprint(least)
	}
}

func (r nodeRow) count() int64 { return int64(len(r.nodes)) }

func (r nodeRow) sum(amount func(*node) int64) (total int64) {
	for _, n := range r.nodes {
		total += amount(n)
	}
	return total
}

func (r nodeRow) markedPartition() string {
	if r.partition == defaultPartition {
		return r.partition + "*"
	}
	return r.partition
}

func (r nodeRow) nodeList() string {
	var names []string
	for _, n := range r.nodes {
		names = append(names, n.name)
	}
	return ranges.Fold(names)
}

// byUse returns how much is allocated, idle and unavailable, and the total.
func (r nodeRow) byUse(amounts func(*node) (used, all int64)) []string {
	var allocated, idle, total int64
	for _, n := range r.nodes {
		used, all := amounts(n)
		if total += all; n.state != work.NodeDown {
			allocated += used
		}
		if n.state == work.NodeUp {
			idle += all - used
		}
	}
	return strings.Fields(fmt.Sprint(allocated, idle, total-allocated-idle, total))
}

func (r nodeRow) coreStates() string {
	return strings.Join(r.byUse(func(n *node) (int64, int64) { return n.usedCores(), n.cores() }), "/")
}

func (r nodeRow) nodeStates() []string {
	return r.byUse(func(n *node) (int64, int64) { return min(1, n.reserved[work.Slots]), 1 })
}

// An infoCall is a command line of sinfo.
type infoCall struct {
	look
	format                       formatChoice
	byNode, long, summary, exact bool
	partitions, names, states    []string
}

func sinfo(ctx context.Context, e *Env, args []string) error {
	c, err := e.readInfoCall(args)
	if err != nil {
		return err
	}
	nodes, err := e.nodes(ctx)
	if err != nil {
		return err
	}
	return c.print(e.Stdout, nodes, time.Now())
}

func (e *Env) readInfoCall(args []string) (*infoCall, error) {
	c := &infoCall{}
	err := e.parseWithoutOperands(append(c.format.options(), []option{
		{"Node", 'N', "", "print a line for each node", setFlag(&c.byNode)},
		{"long", 'l', "", "show more", setFlag(&c.long)},
		{"summarize", 's', "", "print a line for each partition", setFlag(&c.summary)},
		{"exact", 'e', "", "do not group nodes of different sizes", setFlag(&c.exact)},
		{"noheader", 'h', "", "print no header", setFlag(&c.noHeader)},
		{"partition", 'p', "NAMES", "only these partitions", setList(&c.partitions)},
		{"nodes", 'n', "NODES", "only these nodes", setNodeNames(&c.names)},
		{"states", 't', "STATES", "only nodes that are idle, mix, alloc, drain or down", c.setStates},
		{"all", 'a', "", "", ignore},
		{"local", 0, "", "", ignore},
		clustersOption(), jsonOption("nodes.json"), nodeFields.helpOption(e, 0),
	}...), args)
	if c.format.text == "" && !c.byNode && !c.long && !c.summary {
		c.format = formatChoice{text: e.getenv("SINFO_FORMAT")}
	}
	return c, err
}

func (c *infoCall) setStates(list string) error {
	for word := range strings.SplitSeq(strings.ToLower(list), ",") {
		known := func(s nodeState) bool { return s.long == word || s.short == word }
		if word != "all" && !slices.ContainsFunc(nodeStates, known) {
			return slurmErrorf("Bad state string: %.60q", word)
		}
		c.states = append(c.states, word)
	}
	return nil
}

// defaultFormat makes room for the longest names.
func (c *infoCall) defaultFormat(nodes []node) string {
	partition, name := len("PARTITION"), len("NODELIST ")
	for _, n := range nodes {
		partition, name = max(partition, len(n.partition())), max(name, len(n.name))
	}
	format := "%{P}P %.5a %.10l %.6D %.6t %N"
	switch {
	case c.summary:
		format = "%{P}P %.5a %.10l %.16F %N"
	case c.byNode && c.long:
		format = "%{N}N %.6D %.{P}P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E"
	case c.byNode:
		format = "%{N}N %.6D %.{P}P %6t"
	case c.long:
		format = "%{P}P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"
	}
	return strings.NewReplacer("{P}", fmt.Sprint(partition), "{N}", fmt.Sprint(name)).Replace(format)
}

func (c *infoCall) print(out io.Writer, nodes []node, now time.Time) error {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n node) bool { return !among(c.partitions, n.partition()) })
	if c.format.text == "" {
		c.format = formatChoice{text: c.defaultFormat(nodes)}
	}
	columns, err := nodeFields.chosenFormat(c.format)
	if err != nil {
		return err
	}
	if c.long && !c.noHeader {
		fmt.Fprintln(out, now.Format(headLayout))
	}
	return printTable(out, c.look, columns, c.rows(nodes, columns))
}

// rows groups the nodes that the columns do not tell apart.
func (c *infoCall) rows(nodes []node, columns []column[nodeRow]) (rows []nodeRow) {
	if !c.byNode {
		slices.SortStableFunc(nodes, func(a, b node) int {
			return cmp.Or(comparePartitions(a.partition(), b.partition()), cmp.Compare(a.stateRank(), b.stateRank()))
		})
	}
	// If partitions are shown, one of which no node is chosen gets a row too.
	keepEmpty := !c.byNode && slices.ContainsFunc(columns, func(c column[nodeRow]) bool { return c.field.in("PR") })
	chosen := map[string]bool{}
	keeps := func(n *node) bool {
		return among(c.names, n.name) && (len(c.states) == 0 || slices.ContainsFunc(c.states, n.hasState))
	}
	for i := range nodes {
		chosen[nodes[i].partition()] = chosen[nodes[i].partition()] || keeps(&nodes[i])
	}
	byKey := map[string]int{}
	for i := range nodes {
		row := nodeRow{nodes[i].partition(), []*node{&nodes[i]}}
		if keepEmpty && !chosen[row.partition] {
			row.nodes = nil
		} else if !keeps(&nodes[i]) {
			continue
		}
		key := c.groupKey(row, columns)
		if at, ok := byKey[key]; ok {
			rows[at].nodes = append(rows[at].nodes, row.nodes...)
		} else {
			byKey[key], rows = len(rows), append(rows, row)
		}
	}
	return rows
}

// comparePartitions puts the default first.
func comparePartitions(a, b string) int {
	switch {
	case a == b:
		return 0
	case a == defaultPartition:
		return -1
	case b == defaultPartition:
		return 1
	}
	return cmp.Compare(a, b)
}

func (c *infoCall) groupKey(row nodeRow, columns []column[nodeRow]) (key string) {
	if c.byNode {
		return row.nodeList()
	}
	for _, column := range columns {
		if f := column.field; f != nil && !f.in(summedFields) && (c.exact || !f.in(rangedFields)) {
			key += f.text(row) + "\n"
		}
	}
	return key
}
