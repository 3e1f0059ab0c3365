package cluster

import (
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/debug/when/whenpb"
)

func init() {
	workerSuites["when"] = workerSuite{map[string]workerAccess{
		whenpb.Breakpoints_Set_FullMethodName:       asUser,
		whenpb.Breakpoints_Hit_FullMethodName:       asNode,
		whenpb.TaskBreakpoints_Armed_FullMethodName: asUser,
	}, checkBreakpoints}
}

func checkBreakpoints(t *testing.T, w *workerWorld) {
	const set, hit = whenpb.Breakpoints_Set_FullMethodName, whenpb.Breakpoints_Hit_FullMethodName
	narrow := w.submit(t, w.alice, "when-alice", "mounts: {/dc/debug: rw, /dc/jobs: rw}")
	id := narrow.Via.JobID
	w.deny(t, "deny user:alice read /dc/lock/when-denied\ndeny user:alice read /dc/log/job/when-alice")
	add := func(line string) *whenpb.SetRequest { return &whenpb.SetRequest{Job: id, Lines: []string{line}} }
	direct := &dcpb.JobsControlRequest{Control: &work.Control{Job: id, Verb: work.Control_SET_BREAKPOINTS}}
	w.check(t, w.group(t, "jobs"), []rpcCase{
		{"own job", w.alice, set, add("exit"), succeeds},
		{"another's job", w.bob, set, add("exit"), refused},
		{"clearing another's", w.bob, set, &whenpb.SetRequest{Job: id}, refused},
		{"outside a task's mounts", narrow, set, add("change /dc/lock/when-open"), refused},
		{"an allowed path", w.alice, set, add("change /dc/lock/when-open"), succeeds},
		{"a denied path", w.alice, set, add("change /dc/lock/when-denied"), refused},
		{"a denied log", w.alice, set, add("log x"), refused},
		{"without the checks of Set", w.alice, dcpb.Jobs_Control_FullMethodName, direct, refused},
		{"another node's task", w.idle, hit, &whenpb.HitRequest{Job: id, Line: "exit"}, refused},
		{"own task", w.daemon, hit, &whenpb.HitRequest{Job: id, Line: "exit"}, succeeds},
	})
	w.check(t, 0, []rpcCase{
		{"no task here", w.alice, whenpb.TaskBreakpoints_Armed_FullMethodName, &whenpb.ArmedRequest{Job: id}, succeeds},
	})
	for want, who := range map[int]dc.Principal{2: w.alice, 0: w.bob} {
		via := *who.Via
		via.Worker, who.Via, who.Node = true, &via, 1
		j, err := client.NewJobs(w.c.Client(1)).Job(dc.WithPrincipal(t.Context(), who), id)
		if check(t, err); !j.Paused || len(j.Breakpoints.GetList()) != want {
			t.Errorf("user %d got %v, want a frozen job with %d breakpoints", who.UID, j, want)
		}
	}
}
