package ctl

import (
	"context"
	"fmt"
	"slices"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

// jobProblemsTimeout is how long `dcctl status` waits for the list of jobs, which it can do without.
const jobProblemsTimeout = 2 * time.Second

// writeJobProblems names the services and cron jobs that have a problem, if the node has a mount and a quorum.
func writeJobProblems(ctx context.Context, env *Env, st *dcpb.AdminStatusReply) {
	hasLeader := func(g *dcpb.AdminGroup) bool { return g.Name == "jobs" && g.Leader != 0 }
	if st.Stale || st.Mount == "" || !slices.ContainsFunc(st.Groups, hasLeader) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, jobProblemsTimeout)
	defer cancel()
	var jobs *table
	err := until(ctx, func() (err error) {
		jobs, err = (&Env{impatient: true, Mount: st.Mount}).readTable(st.Mount + "/jobs/.dc/problems")
		return err
	})
	if err != nil { // a daemon of release 0.12 has no such file
		return
	}
	var names []string
	for _, row := range jobs.rows {
		if len(row) == len(jobs.columns) {
			names = append(names, row[0]+" ("+jobs.cell(row, "problem")+")")
		}
	}
	if names != nil {
		fmt.Fprintf(env.Stdout, "\nJobs with a problem: %s. See `dcctl alerts`.\n", doctor.Abbreviate(names))
	}
}
