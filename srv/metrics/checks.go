package metrics

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/noderef"
	"missingos/srv/dcpb"
	"missingos/srv/internal/backupjob"
	"missingos/srv/tree"
	"missingos/storage/machine/job"
)

const (
	// settleTime is how long a state that the cluster repairs by itself may last before it is an alert.
	settleTime = time.Minute
	// repairStall is how long blocks may wait to be copied while none is.
	repairStall = 10 * time.Minute
	// clockTolerance is the offset at which a node stops using its machine's clock.
	clockTolerance = 5 * time.Second
)

// AlertNodeDown is the name of the alert about a node that does not answer.
const AlertNodeDown = "node-down"

const (
	alertNoQuorum = "no-quorum"
	otherSubjects = "others" // of the alert that counts those beyond the limit
)

type alertKey struct{ name, subject string }

func alert(severity Severity, name, subject, problem, action string) *dcpb.MetricsAlert {
	return &dcpb.MetricsAlert{
		Severity: string(severity), Name: name, Subject: subject, Problem: problem, Action: action,
	}
}

func nodeDown(id dc.NodeID, name, problem string) *dcpb.MetricsAlert {
	return alert(Critical, AlertNodeDown, name, problem,
		"start dcd there or repair its network; if it is gone for good, run `dcctl node rm "+noderef.Name(id, name)+"`")
}

func noQuorum(group, problem string) *dcpb.MetricsAlert {
	return alert(Critical, alertNoQuorum, group, problem+", so its reads and writes fail",
		"bring back a majority of the nodes that hold it; `dcctl status` lists them")
}

// raise reports an alert once every observation for some time has found its cause.
func (ob *observer) raise(o *observation, after time.Duration, a *dcpb.MetricsAlert) {
	key := alertKey{a.Name, a.Subject}
	if _, raised := ob.since[key]; raised {
		return
	}
	since, ok := ob.before[key]
	if !ok {
		since = time.Now()
	}
	if ob.since[key] = since; time.Since(since) >= after {
		o.alerts = append(o.alerts, a)
	} else {
		o.pending = append(o.pending, a)
	}
}

func (ob *observer) nodeName(id dc.NodeID) string {
	if m, ok := ob.env.Directory.Member(id); ok {
		return m.Name
	}
	return id.String()
}

func (ob *observer) checkNode(o *observation) {
	name, disk := ob.env.Name, ob.env.Disk()
	space := fmt.Sprintf("%d MiB of %d MiB are free, and the node is full below %d MiB",
		disk.Free/dc.MiB, disk.Total/dc.MiB, disk.Reserve/dc.MiB)
	switch {
	case disk.Free < disk.Reserve:
		ob.raise(o, 0, ob.spaceAlert(Critical, "disk-full", space))
	case disk.Shortage != "":
		ob.raise(o, 0, alert(Critical, "disk-full", name, disk.Shortage,
			"free space or inodes there, repair and remount the disk, or raise the daemon's limit of open files"))
	case disk.Free/2 < disk.Reserve:
		ob.raise(o, 0, ob.spaceAlert(Warning, "disk-filling", space))
	}
	if offset := ob.env.ClockOffset(); offset.Abs() > clockTolerance {
		direction := "ahead of"
		if offset < 0 {
			direction = "behind"
		}
		ob.raise(o, 0, alert(Warning, "clock-off", name,
			fmt.Sprintf("its clock is %s %s the cluster's", offset.Abs().Round(time.Second), direction),
			"set the clock, and run NTP there"))
	}
	if notices := ob.env.Notices(); len(notices) > 0 {
		ob.raise(o, 0, alert(Warning, "node-copied", name, strings.Join(notices, "; "),
			"make sure that only one daemon runs from this node's directory, and that no old copy of it is started"))
	}
	if failure := ob.env.RenewalFailure; failure != nil {
		if why := failure(); why != "" {
			ob.raise(o, 0, alert(Warning, "certificate-renewal", name, "it cannot renew its certificate: "+why,
				"see `dcctl cert status`; check its disk, and that it reaches the nodes that hold the meta group"))
		}
	}
	for _, l := range ob.env.Links() {
		peer := ob.nodeName(dc.NodeID(l.To))
		a := alert(Warning, "link-down", name+"->"+peer, name+" cannot reach "+peer,
			"check the firewall and the route between them")
		if l.State == dcpb.LinkSlow {
			a = alert(Warning, "link-slow", name+"->"+peer, name+" gets very slow answers from "+peer,
				"check the load of "+peer+" and the network between them")
		}
		a.UnlessSilent = l.To
		ob.raise(o, 0, a)
	}
}

func (ob *observer) checkLimits(o *observation, last *sampling) {
	total := 0
	for job, n := range last.dropped {
		total += n
		switch {
		case job == "":
			ob.raise(o, 0, alert(Warning, "series-dropped", ob.env.Name,
				fmt.Sprintf("%d of its own series are not recorded", n), "raise `dcd run --metrics-max-series`"))
		case last.scrapedJobs[job]: // an array can have more tasks than series, and its totals are still recorded
			ob.raise(o, 0, alert(Warning, "series-dropped", job,
				fmt.Sprintf("%d of the job's series are not recorded on %s", n, ob.env.Name),
				"have the job export fewer, or raise `dcd run --metrics-max-job-series` and `--metrics-max-series`"))
		}
	}
	if last.full && total > 0 {
		ob.raise(o, 0, alert(Warning, "series-dropped", ob.env.Name,
			fmt.Sprintf("it has no room for new series of jobs, and %d series are not recorded", total),
			"raise `dcd run --metrics-max-series`"))
	}
	o.add(historyDropped, float64(total))
	o.add(historySeries, float64(last.series))
	o.add(historyBytes, float64(last.bytes))
}

// checkReplica checks any replica of this node.
func (ob *observer) checkReplica(o *observation, st tree.ReplicaStatus) {
	if !st.NoQuorumSince.IsZero() {
		since := st.NoQuorumSince.UTC().Format(time.RFC3339)
		ob.raise(o, 0, noQuorum(st.Name, "the group has had no leader since "+since))
	}
	if st.Rebuilding {
		ob.raise(o, 0, damagedReplica(st.Name, ob.env.Name, "is damaged, and is being rebuilt"))
	}
}

func damagedReplica(group, node, problem string) *dcpb.MetricsAlert {
	return alert(Warning, "replica-damaged", group+"@"+node, "the replica on "+node+" "+problem,
		"check that node's disk, memory and log; `dcctl group show "+group+"` shows the repair")
}

// checkVoters checks a group that this node leads.
func (ob *observer) checkVoters(o *observation, st tree.ReplicaStatus) {
	var down []string
	for _, id := range st.VoterNodes {
		if m, ok := ob.env.Directory.Member(id); ok && (m.Down || m.Removed) {
			down = append(down, m.Name)
		}
	}
	up := len(st.VoterNodes) - len(down)
	o.add(groupVotersUp, float64(up), st.Name)
	problem := fmt.Sprintf("%d of %d replicas are working", up, len(st.Nodes))
	switch {
	case up >= len(st.Nodes):
	case len(down) > 0:
		slices.Sort(down)
		ob.raise(o, 0, alert(Warning, "too-few-replicas", st.Name, problem,
			"bring back "+strings.Join(down, " and ")+", or add a node to take the replica"))
	default:
		ob.raise(o, settleTime, alert(Warning, "too-few-replicas", st.Name, problem,
			"see with `dcctl group show "+st.Name+"` whether the new replica is catching up"))
	}
	for _, id := range st.Differing {
		ob.raise(o, 0, damagedReplica(st.Name, ob.nodeName(id), "differs from the others"))
	}
}

// checkBlocks checks a data group that this node leads. restoring is the backup of an unfinished restore, or "".
func (ob *observer) checkBlocks(o *observation, group string, health *dcpb.DataCareReply, restoring string) {
	if health.Lost > 0 {
		ob.raise(o, 0, alert(Critical, "blocks-unavailable", group,
			fmt.Sprintf("%d blocks of /dc/data have no copy on a node that is up", health.Lost),
			"bring back the nodes that are down; `dcctl data check` names the files"))
	}
	if health.StalledMs >= repairStall.Milliseconds() {
		ob.raise(o, 0, alert(Warning, "repair-stalled", group, "blocks wait to be repaired or moved, and none has been "+
			"for over ten minutes", "`dcctl data status` shows the last error, and the nodes that are down"))
	}
	wanted, short := min(len(health.Stores), file.Replicas), uint64(0)
	for _, c := range health.Copies {
		short += c.Few(uint64(wanted))
	}
	const action = "bring back the nodes that are down, or add a node or free space; see `dcctl data status`"
	after := settleTime
	for _, store := range health.Stores {
		switch {
		case store.State == "dead":
			after = 0
		case store.State == "down" && (store.Blocks > 0 || !store.Known && health.Blocks > 0):
			// The count still takes its copies for good. A new leader has never heard how many it has.
			ob.raise(o, 0, alert(Warning, "too-few-copies", group,
				fmt.Sprintf("the copies of blocks on %s are out of reach", store.Name), action))
		}
	}
	ob.checkCodes(o, group, health.Codes, after)
	if restoring != "" { // its blocks get their copies only when it ends
		ob.raise(o, 0, alert(Warning, "restore-unfinished", path.Base(restoring),
			"the restore of this backup is unfinished, so files may be unreadable and no backup can be made",
			"add the other nodes, and then run `dcctl backup restore-blocks DEST`"))
	} else if short > 0 {
		ob.raise(o, after, alert(Warning, "too-few-copies", group,
			fmt.Sprintf("%d blocks of /dc/data have fewer copies than they should", short), action))
	}
}

func (ob *observer) checkJobs(o *observation, problems []jobProblem) {
	for _, p := range problems {
		if !p.Holds(ob.env.Now().UnixMilli()) {
			continue
		}
		if p.Name == backupjob.Failed || p.Name == backupjob.Missed {
			ob.raise(o, 0, alert(Warning, p.Name, p.job, p.Detail,
				"find the cause with `dcctl backup schedule`, and then set the schedule again, which starts a backup"))
			continue
		}
		look := "`dcctl job ps " + p.job + "` and `dcctl job logs " + p.job + "`"
		if p.Name == job.RunsFailing {
			look = "`wait` and `log` in /dc/jobs/" + p.job + "/runs"
		}
		ob.raise(o, 0, alert(Warning, p.Name, p.job, p.Detail,
			"find the cause with "+look+", then fix or stop the job"))
	}
}
