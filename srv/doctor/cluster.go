package doctor

import (
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
)

// backupOverdue leaves a daily backup room to fail once.
const backupOverdue = 48 * time.Hour

// JudgeNetwork checks who has answered, and who reaches whom.
func JudgeNetwork(nodes []*doctorpb.Facts) []Finding {
	var answers, links merger
	silent := map[string]bool{}
	for _, f := range nodes {
		switch {
		case f.TooOld:
			answers.add(f.Node, Finding{
				Check: "nodes", Level: Warning, Text: "not examined, because the daemon is too old",
				Advice: "Upgrade it.",
			})
		case f.NoAnswer != "":
			silent[f.Node] = true
			answers.add(f.Node, Finding{
				Check: "nodes", Level: Problem, Text: f.NoAnswer,
				Advice: "Start dcd there, and check the firewall. If the machine is gone for good: dcctl node rm NAME",
			})
		}
	}
	var peers uint32
	for _, f := range nodes {
		peers = max(peers, f.Peers)
		for _, u := range f.Unreachable {
			if !silent[u.Node] {
				links.add(f.Node, Finding{
					Check: "network", Level: Problem,
					Text:   fmt.Sprintf("cannot reach %s at %s (%s)", u.Node, u.Address, u.Reason),
					Advice: "Check the firewall and the route, and that the node advertises the right address.",
				})
			}
		}
	}
	reach := "all nodes that answer reach each other"
	if int(peers) < len(nodes)-1 {
		reach = fmt.Sprintf("each node that answers reaches the %d that it has tried", peers)
	}
	findings := answers.or("nodes", fmt.Sprintf("%d of %[1]d answer", len(nodes)))
	return slices.Concat(findings, links.or("network", reach), judgePorts(nodes))
}

// judgePorts has a finding for each node whose tasks others cannot reach, and none if no port was tried. It only warns,
// because a cluster that runs no services does not need those ports.
func judgePorts(nodes []*doctorpb.Facts) []Finding {
	const check = "firewall"
	if !slices.ContainsFunc(nodes, func(f *doctorpb.Facts) bool { return f.PortsTried > 0 }) {
		return nil
	}
	advice := fmt.Sprintf("Open the TCP ports %d to 65535 between all nodes. The ingress and private networks need them.",
		dc.FirstDynamicPort)
	var faults merger
	for _, f := range nodes {
		for _, u := range f.PortsBlocked {
			faults.add(f.Node, Finding{
				Check: check, Level: Warning, Advice: advice,
				Text: fmt.Sprintf("cannot reach the ports of tasks on %s at %s (%s)", u.Node, u.Address, u.Reason),
			})
		}
	}
	return faults.or(check, "the ports of tasks that were tried are open between the nodes")
}

// JudgeSize warns of a cluster that cannot lose a node. Workers hold no replicas, so they do not count.
func JudgeSize(st *dcpb.AdminStatusReply) []Finding {
	members := 0
	for _, n := range st.Nodes {
		if n.State != "removed" && !n.Worker {
			members++
		}
	}
	if members >= 3 || len(st.Nodes) == 0 {
		return nil
	}
	return []Finding{{
		Check: "nodes", Level: Warning, Text: "with fewer than three full members, the cluster stops if one fails",
		Advice: "Add nodes: dcctl node token",
	}}
}

// JudgeGroups checks that each group has a leader and healthy replicas.
func JudgeGroups(st *dcpb.AdminStatusReply) Finding {
	const majority = "Start the nodes that are down. If a majority is gone for good, see `dcd help` for `dcd recover`."
	if st.Stale {
		return Finding{
			Check: "quorum", Level: Problem, Text: "the group meta has no leader that answers",
			Advice: majority,
		}
	}
	var leaderless, weak []string
	for _, g := range st.Groups {
		if g.Leader == 0 {
			leaderless = append(leaderless, g.Name)
		} else if slices.ContainsFunc(g.Replicas, func(r *dcpb.AdminReplica) bool { return r.Health != "ok" }) {
			weak = append(weak, g.Name)
		}
	}
	switch {
	case len(leaderless) > 0:
		return Finding{
			Check: "quorum", Level: Problem, Text: "no leader in " + Abbreviate(leaderless),
			Advice: majority,
		}
	case len(weak) > 0:
		return Finding{
			Check: "quorum", Level: Warning, Text: "a replica is down or behind in " + Abbreviate(weak),
			Advice: "If this lasts, see why: dcctl group show " + weak[0],
		}
	}
	return Finding{Check: "quorum", Level: OK, Text: fmt.Sprintf("all %d groups have a leader", len(st.Groups))}
}

// JudgeVersions lists the versions of the nodes. nextStep is what remains of an upgrade, if anything.
func JudgeVersions(st *dcpb.AdminStatusReply, nextStep string) Finding {
	var versions []string
	for _, n := range st.Nodes {
		if n.State != "removed" && n.Version != "" {
			versions = append(versions, n.Version)
		}
	}
	slices.Sort(versions)
	versions = slices.Compact(versions)
	f := Finding{Check: "versions", Level: OK, Text: "the nodes run " + Abbreviate(versions)}
	switch {
	case nextStep != "":
		f.Level, f.Text, f.Advice = Warning, f.Text+", and the upgrade is not finalized", nextStep
	case len(versions) > 1:
		f.Level, f.Advice = Warning, "Install the same version everywhere, then: dcctl node restart --rolling"
	}
	return f
}

// JudgeBackup checks the age of the last backup, whose time is zero if there has been none.
func JudgeBackup(last time.Time, destination string, now time.Time) Finding {
	const advice = "Run `dcctl backup create DEST`, and schedule it."
	if last.IsZero() {
		return Finding{Check: "backup", Level: Warning, Text: "no backup has been made", Advice: advice}
	}
	f := Finding{Check: "backup", Level: OK}
	f.Text = fmt.Sprintf("the last is of %s, in %s", last.UTC().Format(time.RFC3339), destination)
	if age := now.Sub(last); age > backupOverdue {
		f.Level, f.Text, f.Advice = Warning, fmt.Sprintf("%s, and %d days old", f.Text, int(age.Hours()/24)), advice
	}
	return f
}
