package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job/sessionpb"
)

func init() {
	rows := map[string]workerAccess{}
	everyMethod(rows, closed, "dc.v1.Jobs", "Chown", "Dependents")
	everyMethod(rows, asUser, "dc.v1.Jobs", "Submit", "Check", "Plan", "Control", "Configure", "Get", "List", "Runs",
		"Versions", "Tasks", "Events", "Await", "Why", "Endpoints", "Loads", "Volumes", "RemoveVolume", "Images",
		"Batches", "Restored")
	everyMethod(rows, asNode, "dc.v1.Jobs", "Register", "Sync", "Report", "Placed", "OpenVolumes", "AttachDisk")
	everyMethod(rows, asUser, "dc.v1.Attempts", "Look", "Exec")
	everyMethod(rows, asUser, "dc.session.v1.Sessions", "Run")
	everyMethod(rows, closed, "dc.v1.Leases", "Begin", "Renew")
	everyMethod(rows, asUser, "dc.disksync.v1.Tree", "Sync")
	everyMethod(rows, closed, "dc.disksync.v1.Node", "Sync")
	workerSuites["jobs"] = workerSuite{rows, func(t *testing.T, w *workerWorld) {
		checkSubmissions(t, w)
		checkJobQueries(t, w)
		checkAgentCalls(t, w)
	}}

	workerSuites["secrets"] = workerSuite{map[string]workerAccess{
		dcpb.Auth_PutSecret_FullMethodName:   asUser,
		dcpb.Auth_Seal_FullMethodName:        closed,
		dcpb.Auth_ListSecrets_FullMethodName: asUser,
		dcpb.Auth_Secrets_FullMethodName:     asNode,
	}, checkSecrets}
}

func checkSubmissions(t *testing.T, w *workerWorld) {
	const control, configure = dcpb.Jobs_Control_FullMethodName, dcpb.Jobs_Configure_FullMethodName
	bobs := w.submit(t, w.bob, "jobs-bob", "")
	roots := w.submit(t, w.daemon, "jobs-root", "")
	narrow := w.submit(t, w.alice, "jobs-narrow", "mounts: {/dc/jobs: rw}")
	narrow.Via.Narrowed, narrow.Via.Only = false, nil // the worker keeps quiet about the mounts
	spec := func(name, more string) proto.Message {
		text := fmt.Sprintf("name: %s\ncommand: [sleep, '1000']\nconstraints: [node == none]\n%s", name, more)
		return &dcpb.JobsSubmitRequest{Spec: []byte(text)}
	}
	signal := func(task dc.Principal) proto.Message {
		c := &work.Control{Job: task.Via.JobID, Verb: work.Control_SIGNAL, Number: 1}
		return &dcpb.JobsControlRequest{Control: c}
	}
	overBobs := spec("jobs-bob", "").(*dcpb.JobsSubmitRequest)
	overBobs.Name = "jobs-bob"
	var cases []rpcCase
	for _, method := range []string{
		dcpb.Jobs_Check_FullMethodName, dcpb.Jobs_Plan_FullMethodName, dcpb.Jobs_Submit_FullMethodName,
	} {
		cases = append(cases, []rpcCase{
			{"a spec", w.alice, method, spec("jobs-new", ""), succeeds},
			{"another's name, which gets a suffix", w.alice, method, spec("jobs-bob", ""), succeeds},
			{"another's spec", w.alice, method, overBobs, refused},
			{"without a sandbox", w.admin, method, spec("jobs-host", "host: true"), refused},
			{"without a sandbox, by a job", roots, method, spec("jobs-host", "host: true"), refused},
			{"wider mounts", narrow, method, spec("jobs-child", "mounts: {/dc/data: ro}"), refused},
			{"narrower mounts", narrow, method, spec("jobs-child", "mounts: {/dc/jobs: ro}"), succeeds},
		}...)
	}
	w.check(t, w.group(t, "jobs"), append(cases, []rpcCase{
		{"own", w.alice, control, signal(narrow), succeeds},
		{"another's", w.alice, control, signal(bobs), refused},
		{"another's, by a job of root", roots, control, signal(bobs), refused},
		{"another's, by an administrator", w.admin, control, signal(bobs), refused},
		{"root's, by an administrator", w.admin, control, signal(roots), succeeds},
		{"reading", w.alice, configure, nil, succeeds},
		{"changing", w.admin, configure, &dcpb.JobsConfigureRequest{Change: &work.Settings{KeepMs: 1}}, refused},
	}...))
	jobs, ctx := client.NewJobs(w.c.Client(1)), w.on(t, w.alice)
	if j, err := jobs.Named(ctx, "jobs-bob"); err != nil || j.Version != 1 || j.Owner.Uid != w.bob.UID {
		t.Errorf("Bob's job has changed: %v, %v", j, err)
	}
	j, err := jobs.Named(ctx, "jobs-new")
	check(t, err)
	if v, err := jobs.Versions(ctx, j.Id, 1); err != nil || !v[0].Delegation.GetContained() {
		t.Errorf("a job from a worker is not contained: %v, %v", v, err)
	}
}

func checkJobQueries(t *testing.T, w *workerWorld) {
	const versions = dcpb.Jobs_Versions_FullMethodName
	bobs := w.submit(t, w.bob, "jobs-private", "")
	hidden := w.submit(t, w.alice, "jobs-hidden", "")
	w.deny(t, "deny user:alice read /dc/jobs/jobs-hidden\ndeny user:alice read /dc/svc/jobs-hidden")
	query := func(task dc.Principal, from uint64) proto.Message {
		return &dcpb.JobsQuery{Job: task.Via.JobID, Name: task.Job, From: from}
	}
	cases := []rpcCase{
		{"own spec", w.alice, versions, query(w.job, 1), succeeds},
		{"another's spec", w.alice, versions, query(bobs, 1), refused},
		{"another's spec, by an administrator", w.admin, versions, query(bobs, 1), refused},
		{"a denied spec", w.alice, versions, query(hidden, 1), refused},
		{"all", w.alice, dcpb.Jobs_List_FullMethodName, nil, succeeds},
		{"all", w.alice, dcpb.Jobs_Loads_FullMethodName, nil, succeeds},
		{"all", w.alice, dcpb.Jobs_Batches_FullMethodName, nil, succeeds},
		{"own", w.alice, dcpb.Jobs_Restored_FullMethodName, nil, succeeds},
		{"own", w.alice, dcpb.Jobs_Volumes_FullMethodName, nil, succeeds},
		{"own", w.alice, dcpb.Jobs_Images_FullMethodName, nil, succeeds},
		{"no disks", w.alice, "/dc.disksync.v1.Tree/Sync", nil, succeeds},
		{"no such volume", w.alice, dcpb.Jobs_RemoveVolume_FullMethodName, nil, admitted},
		{"allowed", w.alice, dcpb.Jobs_Endpoints_FullMethodName, query(bobs, 0), admitted},
		{"denied", w.alice, dcpb.Jobs_Endpoints_FullMethodName, query(hidden, 0), refused},
	}
	for _, method := range []string{"Get", "Runs", "Versions", "Tasks", "Events", "Await", "Why"} {
		cases = append(cases,
			rpcCase{"allowed", w.alice, "/dc.v1.Jobs/" + method, query(bobs, 0), succeeds},
			rpcCase{"denied", w.alice, "/dc.v1.Jobs/" + method, query(hidden, 0), refused})
	}
	w.check(t, w.group(t, "jobs"), cases)
	w.check(t, w.group(t, "data/0"), []rpcCase{{"all disks", w.alice, "/dc.disksync.v1.Tree/Sync", nil, succeeds}})

	// The member has no task. Tests of srv/job show what a worker may do with one.
	attempt := &work.Attempt{Job: w.jobID, Number: 1}
	w.check(t, 0, []rpcCase{
		{
			"no such task", w.alice, dcpb.Attempts_Look_FullMethodName,
			&dcpb.AttemptsLookRequest{Look: &work.Look{Attempt: attempt}}, admitted,
		},
		{
			"no such task", w.alice, dcpb.Attempts_Exec_FullMethodName,
			&dcpb.AttemptsExecRequest{Exec: &work.Exec{Attempt: attempt, Command: []string{"true"}}}, admitted,
		},
		{"no such task", w.alice, sessionpb.Sessions_Run_FullMethodName, &sessionpb.RunRequest{Attempt: attempt}, admitted},
	})
}

func checkAgentCalls(t *testing.T, w *workerWorld) {
	group, jobs, ctx := w.group(t, "jobs"), client.NewJobs(w.c.Client(1)), w.on(t, w.daemon)
	tasks, _, err := jobs.Tasks(ctx, w.jobID, 0, 1)
	check(t, err)
	w.check(t, group, []rpcCase{
		{"as a member", w.idle, dcpb.Jobs_Register_FullMethodName, &dcpb.JobsRegisterRequest{Node: &work.Node{
			Id: 1, Name: "node1", Labels: map[string]string{"node": "node1", "role": "member", "trusted": "yes"},
		}}, succeeds},
		{"the end of another node's task", w.idle, dcpb.Jobs_Report_FullMethodName, &dcpb.JobsReportRequest{
			Outcomes: []*work.Outcome{{Job: w.jobID, Fence: tasks[0].Fence, Node: 2, What: work.Outcome_FAILED}},
		}, succeeds},
		{"another node's task", w.idle, dcpb.Jobs_OpenVolumes_FullMethodName, &dcpb.JobsOpenVolumesRequest{
			Job: w.jobID, Fence: tasks[0].Fence,
		}, refused},
		{"another node's disk", w.idle, dcpb.Jobs_AttachDisk_FullMethodName, &dcpb.JobsAttachDiskRequest{
			Job: w.jobID, Fence: tasks[0].Fence, Image: 1,
		}, refused},
		{"a node", w.idle, dcpb.Jobs_Placed_FullMethodName, &dcpb.JobsPlacedRequest{Nodes: []uint64{2}}, succeeds},
	})
	if j, err := jobs.Job(ctx, w.jobID); err != nil || j.Failed > 0 {
		t.Errorf("a worker has ended another's task: %v, %v", j, err)
	}
	loads, err := jobs.Loads(ctx, 0)
	check(t, err)
	n := loads[slices.IndexFunc(loads, func(l *work.Load) bool { return l.Node.Id == 3 })].Node
	if n.Name != "node3" || n.Labels["node"] != "node3" || n.Labels["role"] != "worker" || n.Labels["trusted"] != "" {
		t.Errorf("the worker was believed: %v", n)
	}
	beat := &dcpb.JobsSyncRequest{Heartbeat: &work.Heartbeat{Epoch: n.Epoch}}
	m, err := w.call(t, w.idle, group, dcpb.Jobs_Sync_FullMethodName, beat)
	if err == nil && len(m.(*work.Orders).Assignments) > 0 { // on a slow machine its lease may have ended
		t.Errorf("an idle worker gets the orders %v", m)
	}
}

func checkSecrets(t *testing.T, w *workerWorld) {
	const secrets = dcpb.Auth_Secrets_FullMethodName
	auth := authclient.New(w.c.Client(1))
	check(t, auth.PutSecret(w.on(t, w.alice), "secrets-alice", []byte("a")))
	check(t, auth.PutSecret(w.on(t, w.alice), "secrets-unused", []byte("u")))
	check(t, auth.PutSecret(w.on(t, w.bob), "secrets-bob", []byte("b")))
	task := w.submit(t, w.alice, "secrets-job", "secrets: [secrets-alice]")
	ofJob := &dcpb.AuthJobRequest{Job: task.Via.JobID, Version: task.Via.Version}
	w.check(t, dc.MetaGroup, []rpcCase{
		{"of another node's job", w.idle, secrets, ofJob, refused},
		{"of another version", w.daemon, secrets, &dcpb.AuthJobRequest{Job: ofJob.Job, Version: 2}, refused},
		{"for the task itself", task, secrets, ofJob, refused},
		{"a check", w.daemon, secrets, &dcpb.AuthJobRequest{Owner: w.bob.UID, Check: []string{"secrets-bob"}}, refused},
	})
	// A worker's word that a caller is an SSH session, or the gateway, counts for nothing.
	put := &dcpb.AuthPutSecretRequest{Name: "secrets-alice", Value: []byte("changed")}
	for name, who := range map[string]dc.Principal{"a task": task, "a login": w.alice} {
		claim := *who.Via
		claim.SSH, who.Via = true, &claim
		w.check(t, dc.MetaGroup, []rpcCase{
			{"a change by " + name, who, dcpb.Auth_PutSecret_FullMethodName, put, refused},
		})
	}
	eventually(t, "the secret to be delivered", func(context.Context) error {
		m, err := w.call(t, w.daemon, dc.MetaGroup, secrets, ofJob)
		if err != nil {
			return err
		}
		if got := m.(*dcpb.AuthSecretsReply).Values; len(got) != 1 || string(got["secrets-alice"]) != "a" {
			t.Errorf("the job gets the secrets %v", slices.Collect(maps.Keys(got)))
		}
		return nil
	})
	m, err := w.call(t, w.alice, dc.MetaGroup, dcpb.Auth_ListSecrets_FullMethodName, nil)
	if err != nil || len(m.(*dcpb.AuthSecretList).Secrets) != 2 {
		t.Errorf("a user on a worker lists %v, %v, want her own two", m, err)
	}
	placed := &dcpb.JobsPlacedRequest{Nodes: []uint64{2}}
	m, err = w.call(t, w.idle, w.group(t, "jobs"), dcpb.Jobs_Placed_FullMethodName, placed)
	check(t, err)
	if slices.ContainsFunc(m.(*dcpb.JobsPlaced).Placed, func(p *work.Placed) bool { return len(p.Secrets) > 0 }) {
		t.Errorf("another worker learns the names of secrets: %v", m)
	}
	for _, line := range []string{"deny job:secrets-job read /dc/auth/secrets", "deny user:alice read /dc/auth"} {
		t.Run(line, func(t *testing.T) {
			w.deny(t, line)
			w.check(t, dc.MetaGroup, []rpcCase{{"denied since", w.daemon, secrets, ofJob, refused}})
		})
	}
}
