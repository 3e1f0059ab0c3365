package recovery

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Report.Print shows this many lines of each list.
const (
	shownPaths  = 20
	shownGroups = 64
)

// A Report says what a recovery keeps and what it may lose.
type Report struct {
	Cluster   string  `json:"cluster"`
	Survivors []Node  `json:"survivors"`
	LostNodes []Node  `json:"lost_nodes"`
	Groups    []Group `json:"groups"`
	// Files lose blocks.
	Files []File `json:"files"`
	// Incomplete are tables and directories that were moving between groups, and may have arrived only in part.
	Incomplete []string `json:"incomplete,omitempty"`
	// Unnamed are the new paths of tables and topics whose names are lost.
	Unnamed []string `json:"unnamed,omitempty"`
	// Mode is "open" or "enforce" if the cluster has users or a policy, and the meta group may lose writes or is lost.
	Mode string `json:"mode,omitempty"`
	// Volumes are the local volumes whose lost records are made again.
	Volumes []string `json:"volumes,omitempty"`
	// OldVolumes are directories that get no record, because a later local volume has their name.
	OldVolumes []string `json:"old_volumes,omitempty"`
	// WorkersVolumes are recorded because a worker says that it has them.
	WorkersVolumes []string `json:"workers_volumes,omitempty"`
	// DisputedVolumes are directories on workers that get no record, because one of that name is on another node.
	DisputedVolumes []string `json:"disputed_volumes,omitempty"`
	// UnownedVolumes are directories that may also belong to a lost job of root.
	UnownedVolumes []string `json:"unowned_volumes,omitempty"`
	// UnaskedWorkers and UnaskedMembers may have local volumes whose records are lost.
	UnaskedWorkers []string `json:"unasked_workers,omitempty"`
	UnaskedMembers []string `json:"unasked_members,omitempty"`
	// VolumesHeld says that no local volume is created until an administrator allows it, because those nodes or the
	// lost ones may have had some whose records are lost.
	VolumesHeld bool `json:"volumes_held,omitempty"`
}

// A Node is a survivor or a lost node.
type Node struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Address string `json:"address"`
	Reason  string `json:"reason,omitempty"` // for which it counts as lost
}

// A Group is the outcome for one Raft group.
type Group struct {
	Name    string  `json:"name"`
	Outcome Outcome `json:"outcome"`
	// A group that may lose writes goes on from the replica on node From, and has all writes up to Index and Time.
	From  string    `json:"from,omitempty"`
	Index uint64    `json:"index,omitempty"`
	Time  time.Time `json:"time,omitzero"`
	// Held are the paths of the trees, tables, topics and directories that were in a lost group, wholly or in part. For
	// meta they are descriptions.
	Held []string `json:"held,omitempty"`
}

// A File has bytes in blocks that no survivor has. Path is one of its names, which may lie in a trash. Each
// snapshot that loses bytes of it has a File of its own.
type File struct {
	Path      string `json:"path"`
	LostBytes int64  `json:"lost_bytes"`
}

func (p *Plan) fillReport() {
	r := &p.Report
	r.Cluster, r.LostNodes, r.Files = p.cfg.Local.Identity().Cluster, []Node{}, append([]File{}, r.Files...)
	for _, rec := range p.known.Nodes {
		if n := dc.NodeID(rec.Id); p.survives(n) {
			r.Survivors = append(r.Survivors, Node{ID: n.String(), Name: rec.Name, Address: rec.Address})
		} else if lost := p.lost[n]; lost != nil {
			r.LostNodes = append(r.LostNodes, *lost)
		}
	}
	for _, g := range p.groups {
		line := Group{Name: g.Name, Outcome: g.outcome}
		switch g.outcome {
		case MayLoseWrites:
			line.From, line.Index = p.holder(g).String(), end(g.best).Index
			if g.best.ClockMs > 0 {
				line.Time = time.UnixMilli(g.best.ClockMs).UTC()
			}
		case Lost:
			line.Held = slices.Compact(slices.Sorted(slices.Values(g.holds)))
		}
		r.Groups = append(r.Groups, line)
	}
	r.Incomplete = slices.Compact(slices.Sorted(slices.Values(r.Incomplete)))
}

// Print writes the report for a person. Long lists are cut short.
func (r *Report) Print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	node := func(n Node) string {
		return strings.TrimSpace(n.ID + "\t" + n.Name + "\t" + n.Address + "\t" + n.Reason)
	}
	fmt.Fprintf(w, "Recovery of cluster %s\n", r.Cluster)
	section(w, "Surviving nodes", r.Survivors, shownPaths, node)
	section(w, "Lost nodes, which will be shut out for good", r.LostNodes, len(r.LostNodes), node)
	severity := map[Outcome]int{Lost: 0, MayLoseWrites: 1, Safe: 2}
	groups := slices.SortedStableFunc(slices.Values(r.Groups), func(a, b Group) int {
		return cmp.Compare(severity[a.Outcome], severity[b.Outcome])
	})
	section(w, "Groups", groups, shownGroups, Group.line)
	for _, g := range groups {
		section(w, "Lost with "+g.Name+", wholly or in part", g.Held, shownPaths, printable)
	}
	section(w, "Possibly incomplete, because they were moving between groups", r.Incomplete, shownPaths, printable)
	section(w, "Tables and topics that lose their names, and get these", r.Unnamed, shownPaths, printable)
	section(w, "Files that lose blocks, where reading will fail with EIO", r.Files, shownPaths, func(f File) string {
		return fmt.Sprintf("%s\t%d bytes lost", printable(f.Path), f.LostBytes)
	})
	section(w, "Local volumes whose records are made again", r.Volumes, shownPaths, printable)
	section(w, "Directories of local volumes that were replaced, to delete by hand", r.OldVolumes, shownPaths, printable)
	r.printDoubtfulVolumes(w)
	r.printAuth(w)
	filesLost := func(g Group) bool { return g.Outcome == Lost && strings.HasPrefix(g.Name, dc.KindData+"/") }
	if len(r.Files) == 0 && !slices.ContainsFunc(groups, filesLost) {
		fmt.Fprintln(w, "\nNo file loses blocks.")
	}
	return w.Flush()
}

func (r *Report) printDoubtfulVolumes(w io.Writer) {
	section(w, "Local volumes that are recorded on a worker's word; if you do not trust it, name it with --lost",
		r.WorkersVolumes, shownPaths, printable)
	section(w, "Directories on workers that get no record, because another node has a local volume of that name",
		r.DisputedVolumes, shownPaths, printable)
	section(w, "Local volumes that may be root's; a job of root with that name fails until you move or remove them",
		r.UnownedVolumes, shownPaths, printable)
	section(w, "Nodes that have not listed their local volumes; start them before you recover, if you can",
		slices.Concat(r.UnaskedWorkers, r.UnaskedMembers), shownPaths, printable)
	if r.VolumesHeld {
		fmt.Fprintf(w, "\nRecords of local volumes may be lost, so a task whose volume has none will wait. "+
			"To give such tasks empty ones, run: dcctl volume rm %s/0/%s\n",
			work.RecoveryHold.Job, work.RecoveryHold.Name)
	}
}

func (r *Report) printAuth(w io.Writer) {
	if r.Mode == "" {
		return
	}
	fmt.Fprintf(w, "\nThe cluster stays in mode %s, with the newest policy that a survivor has. All logins end.\n",
		r.Mode)
	if r.Groups[0].Outcome == Lost {
		fmt.Fprintln(w, "Users are lost, so the policy names them by uid. `dcd reset-admin` makes an administrator.")
	} else {
		fmt.Fprintln(w, "The latest changes of users, keys, groups and secrets may be undone: check them.")
	}
}

func (g Group) line() string {
	switch {
	case g.Outcome == Safe:
		return g.Name + "\tsafe\tkeeps its majority"
	case g.Outcome == Lost:
		return g.Name + "\tlost\tno survivor has a usable replica; it begins empty"
	case g.Time.IsZero():
		return fmt.Sprintf("%s\t%s\tafter entry %d on %s", g.Name, g.Outcome, g.Index, g.From)
	}
	return fmt.Sprintf("%s\t%s\tafter entry %d on %s, of %s", g.Name, g.Outcome, g.Index, g.From,
		g.Time.Format(time.RFC3339))
}

func section[T any](w io.Writer, title string, items []T, most int, line func(T) string) {
	if len(items) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s:\n", title)
	for _, item := range items[:min(len(items), most)] {
		fmt.Fprintf(w, "  %s\n", line(item))
	}
	if len(items) > most {
		fmt.Fprintf(w, "  and %d more; --json lists all\n", len(items)-most)
	}
}

// printable quotes a path that has control characters, with which a user could forge lines of the report.
func printable(path string) string {
	if quoted := strconv.Quote(path); quoted[1:len(quoted)-1] != path {
		return quoted
	}
	return path
}
