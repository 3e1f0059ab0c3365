package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/pki"
)

func init() {
	rows := map[string]workerAccess{}
	everyMethod(rows, closed, "dc.raft.v1.Raft", "Append", "Beat", "Vote", "InstallSnapshot", "TimeoutNow", "Confirm",
		"Progress", "Pull", "Hold", "Digest", "Compare", "Rebuild")
	everyMethod(rows, closed, "dc.recovery.v1.Recovery", "Survey", "Read", "ShutOut", "Force")
	everyMethod(rows, closed, "dc.cut.v1.Member", "Open", "Pause", "Resume", "Hold", "Renew", "Rows", "Blocks", "Has",
		"Scan", "Close", "SetLast", "Last", "Sees", "WritePacks")
	everyMethod(rows, socketOnly, "dc.cut.v1.Schedules", "Set", "Remove", "Show", "Begin")
	everyMethod(rows, closed, "dc.v1.Daemon", "Finalize", "Describe", "Restart")
	everyMethod(rows, closed, "dc.doctor.v1.Node", "Examine")
	everyMethod(rows, asNode, "dc.doctor.v1.Node", "OpenPort")
	everyMethod(rows, socketOnly, "dc.cut.v1.Backup", "Take", "Rows", "Blocks", "ReadBlock", "Files", "SetLast",
		"Last", "Writers", "WritePacks")
	everyMethod(rows, socketOnly, "dc.v1.Admin", "Status", "Token", "Drain", "MoveGroup", "CompareGroup", "Remove",
		"DataStatus", "DataCheck", "DataGroups", "DataMove", "DataSplit", "DataPlanner", "Replicas")
	everyMethod(rows, socketOnly, "dc.v1.Disks", "List", "Change")
	everyMethod(rows, closed, "dc.restore.v1.Leader", "Walk", "Adopt", "End")
	everyMethod(rows, socketOnly, "dc.restore.v1.Blocks", "Space", "Walk", "Put", "End")
	everyMethod(rows, socketOnly, "dc.restore.v1.Staging", "Begin", "AddRows", "AddMessages", "AddGroup", "Configure",
		"Indexes", "Publish", "Abandon")
	everyMethod(rows, socketOnly, "dc.v1.Upgrade", "Finalize", "Describe", "Restart")
	everyMethod(rows, socketOnly, "dc.doctor.v1.Doctor", "ExamineAll", "Alerts")
	everyMethod(rows, socketOnly, "dc.v1.Usage", "Report")
	everyMethod(rows, closed, "dc.v1.UsageSource", "Node", "Page", "Describe")
	everyMethod(rows, asStranger, "dc.v1.Join", "Join")
	everyMethod(rows, asStranger, "dc.v1.Renewal", "Renew")
	everyMethod(rows, asNode, "dc.v1.Clock", "Wall")
	everyMethod(rows, asUser, "dc.v1.Relay", "Forward")
	workerSuites["node"] = workerSuite{rows, checkNodeServices}

	rows = map[string]workerAccess{}
	everyMethod(rows, closed, "dc.v1.Authority", "RecordKey", "Rotate")
	everyMethod(rows, asNode, "dc.v1.Authority", "Sign", "Status")
	everyMethod(rows, socketOnly, "dc.v1.Admin", "Tokens", "RevokeToken")
	everyMethod(rows, closed, "dc.v1.Meta", "Tokens", "RevokeToken")
	everyMethod(rows, closed, "dc.v1.Meta", "NodeChanges", "MintToken", "Admit", "SetNode", "RemoveNode", "MoveGroup",
		"GroupStarted", "Finalize", "DataGroups", "Replicas")
	everyMethod(rows, asNode, "dc.v1.Meta", "Register", "Heartbeat", "Watch", "Status", "Finalized")
	everyMethod(rows, whileBusy, "dc.v1.Meta", "Descriptor", "ListDescriptors")
	everyMethod(rows, asUser, "dc.v1.Meta", "TopicGroups", "KVGroups", "CreateDescriptor", "SetPerm", "MarkDropping",
		"RemoveDescriptor")
	workerSuites["meta"] = workerSuite{rows, func(t *testing.T, w *workerWorld) {
		checkAuthority(t, w)
		checkMembership(t, w)
		checkDescriptors(t, w)
	}}

	workerSuites["stash"] = workerSuite{map[string]workerAccess{dcpb.Stash_Do_FullMethodName: asNode}, checkStash}
}

func checkNodeServices(t *testing.T, w *workerWorld) {
	const wall, forward = dcpb.Clock_Wall_FullMethodName, dcpb.Relay_Forward_FullMethodName
	relayed := func(method string) proto.Message {
		return &dcpb.RelayRequest{Method: method, Nodes: []uint64{1}, TimeoutMs: 1000}
	}
	w.check(t, 0, []rpcCase{
		{"the time", w.idle, wall, &dcpb.ClockRequest{}, succeeds},
		{"a port to try", w.idle, doctorpb.Node_OpenPort_FullMethodName, &doctorpb.OpenPortRequest{}, succeeds},
		{"confirming a leader", w.daemon, wall, &dcpb.ClockRequest{ConfirmGroup: uint64(dc.MetaGroup)}, refused},
		{"in a member's name", dc.System(1), wall, &dcpb.ClockRequest{}, refused},
		{"a user's method", w.alice, forward, relayed(dcpb.Proc_List_FullMethodName), succeeds},
		{"a closed method", w.admin, forward, relayed(dcpb.Daemon_Restart_FullMethodName), refused},
		{"a backup's rows", w.admin, forward, relayed("/dc.cut.v1.Member/Rows"), refused},
		{"a node's method", w.admin, forward, relayed(dcpb.Log_Exchange_FullMethodName), refused},
		{"without a token", w.daemon, dcpb.Join_Join_FullMethodName, &dcpb.JoinRequest{}, admitted},
	})
	// The bytes of a command must not reach the log of another kind of group.
	for _, as := range []dc.Principal{w.alice, w.admin} {
		for method, req := range map[string]proto.Message{
			dcpb.KV_Advance_FullMethodName: &dcpb.KVAdvanceRequest{},
			dcpb.Data_Make_FullMethodName:  &dcpb.DataMakeRequest{Parent: uint64(file.Root), Name: []byte("x")},
		} {
			if _, err := w.call(t, as, dc.MetaGroup, method, req); err == nil || errors.Is(err, dc.Internal) {
				t.Errorf("%s in the group meta: %v, want that it is rejected", method, err)
			}
		}
	}
}

func checkAuthority(t *testing.T, w *workerWorld) {
	const sign = dcpb.Authority_Sign_FullMethodName
	renewal := func(n uint64) *dcpb.CertSignRequest {
		csr, err := w.c.identity(n).Request()
		if err != nil {
			t.Fatal(err)
		}
		return &dcpb.CertSignRequest{Node: n, Csr: csr, LifetimeMs: pki.DefaultLifetime.Milliseconds()}
	}
	w.check(t, dc.MetaGroup, []rpcCase{
		{"a member's certificate", w.daemon, sign, renewal(1), refused},
		{"status", w.idle, dcpb.Authority_Status_FullMethodName, nil, succeeds},
	})
	m, err := w.call(t, w.daemon, 0, sign, renewal(2))
	if err != nil {
		t.Fatal(err)
	}
	reply := m.(*dcpb.CertSignReply)
	if c, err := w.c.identity(2).ParseCertificate(reply.Certificate, reply.CaCertificate); err != nil || !c.Worker {
		t.Errorf("the renewed certificate is not a worker's: %v", err)
	}
}

func checkMembership(t *testing.T, w *workerWorld) {
	lock := w.group(t, "lock")
	w.check(t, dc.MetaGroup, []rpcCase{
		{"the map", w.idle, dcpb.Meta_Watch_FullMethodName, nil, succeeds},
		{"status", w.idle, dcpb.Meta_Status_FullMethodName, nil, succeeds},
		{"the format", w.idle, dcpb.Meta_Finalized_FullMethodName, nil, succeeds},
		{"labels and an old version", w.idle, dcpb.Meta_Register_FullMethodName, &dcpb.MetaRegisterRequest{
			Address: w.c.nodes[2].address, Version: "0.1.0-running-0.16.0",
			SetLabels: map[string]string{"trusted": "yes", "gpu": "2"},
		}, succeeds},
		{"a claim to lead", w.idle, dcpb.Meta_Heartbeat_FullMethodName, &dcpb.MetaHeartbeatRequest{
			Replicas: []*dcpb.MetaReplicaState{{Group: uint64(lock), Leader: 3, Term: 1000}}, Blocks: 7,
			Notices: []string{"first\nsecond"},
		}, succeeds},
	})
	nested := &dcpb.MetaRegisterRequest{Address: w.c.nodes[2].address, Version: "x-running-0.1.0-running-0.16.0"}
	_, err := w.call(t, w.idle, dc.MetaGroup, dcpb.Meta_Register_FullMethodName, nested)
	if !errors.Is(err, dc.Invalid) {
		t.Errorf("a version with an old one inside: %v, want that it is invalid", err)
	}
	st, err := w.c.Meta(1).ClusterStatus(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	n := st.Nodes[2]
	if !n.Worker || !maps.Equal(n.Labels, map[string]string{"gpu": "2"}) || n.Blocks != 0 || n.Leaders != 0 ||
		strings.Contains(fmt.Sprint(n.Notices), "\n") {
		t.Errorf("the worker was believed: %v", n)
	}
	m, err := w.call(t, w.idle, dc.MetaGroup, dcpb.Meta_Watch_FullMethodName, nil)
	if err != nil {
		t.Fatal(err)
	}
	if version := m.(*dcpb.MetaWatchReply).Map.Nodes[2].Version; version != "0.16.0" {
		t.Errorf("the map has the worker's version as %q, want 0.16.0", version)
	}
}

func checkDescriptors(t *testing.T, w *workerWorld) {
	const (
		create, setPerm = dcpb.Meta_CreateDescriptor_FullMethodName, dcpb.Meta_SetPerm_FullMethodName
		mark, remove    = dcpb.Meta_MarkDropping_FullMethodName, dcpb.Meta_RemoveDescriptor_FullMethodName
	)
	table := func(owner dc.Principal, name string) client.Descriptor {
		d, err := w.c.Meta(1).CreateDescriptor(w.on(t, owner), "table", name, 0o700)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	own, denied, others := table(w.alice, "meta-own"), table(w.alice, "meta-denied"), table(w.bob, "meta-others")
	w.deny(t, "deny user:alice write /dc/kv/meta-denied\ndeny user:alice write /dc/topics/meta-denied")
	named := func(kind, name string) proto.Message {
		return &dcpb.MetaCreateDescriptorRequest{Kind: kind, Name: name, Mode: 0o700}
	}
	chmod := func(d client.Descriptor) proto.Message {
		return &dcpb.MetaSetPermRequest{Kind: "table", Id: d.ID, Mode: proto.Uint32(0o777)}
	}
	drop := func(d client.Descriptor) proto.Message { return &dcpb.MetaDropRequest{Kind: "table", Id: d.ID} }
	w.check(t, dc.MetaGroup, []rpcCase{
		{"groups", w.job, dcpb.Meta_KVGroups_FullMethodName, nil, succeeds},
		{"groups", w.job, dcpb.Meta_TopicGroups_FullMethodName, nil, succeeds},
		{
			"by name", w.daemon, dcpb.Meta_Descriptor_FullMethodName,
			&dcpb.MetaDescriptorRequest{Kind: "table", Name: own.Name}, succeeds,
		},
		{
			"all", w.alice, dcpb.Meta_ListDescriptors_FullMethodName,
			&dcpb.MetaListDescriptorsRequest{Kind: "table"}, succeeds,
		},
		{"a free name", w.job, create, named("table", "meta-new"), succeeds},
		{"a denied name", w.job, create, named("topic", "meta-denied"), refused},
		{"another's", w.alice, setPerm, chmod(others), refused},
		{"denied", w.alice, setPerm, chmod(denied), refused},
		{"own", w.alice, setPerm, chmod(own), succeeds},
		{"another's", w.alice, mark, drop(others), refused},
		{"denied", w.alice, mark, drop(denied), refused},
		{"own", w.alice, mark, drop(own), succeeds},
		{"another's", w.alice, remove, drop(others), refused},
		{"denied", w.alice, remove, drop(denied), refused},
		{"own", w.alice, remove, drop(own), succeeds},
	})
	forged := w.alice
	forged.GID, forged.Groups = 0, []uint32{0}
	m, err := w.call(t, forged, dc.MetaGroup, create, named("table", "meta-forged"))
	if d := m.(*dcpb.MetaDescriptorReply).GetDescriptor_(); err != nil || d.Gid != w.alice.GID {
		t.Errorf("with a false group: %v, %v, want the group of the user's record", d, err)
	}
}

func checkStash(t *testing.T, w *workerWorld) {
	const (
		do                  = dcpb.Stash_Do_FullMethodName
		list, read, write   = dcpb.StashOp_STASH_OP_LIST, dcpb.StashOp_STASH_OP_READ, dcpb.StashOp_STASH_OP_WRITE
		appendTo, removeOne = dcpb.StashOp_STASH_OP_APPEND, dcpb.StashOp_STASH_OP_REMOVE
	)
	at := func(op dcpb.StashOp, format string, args ...any) proto.Message {
		path := file.JobsDir + "/" + fmt.Sprintf(format, args...)
		return &dcpb.StashRequest{Op: op, Path: path, Data: []byte("text\n"), Len: 100}
	}
	bobs, now := w.submit(t, w.bob, "stash-bob", ""), time.Now().Unix()
	w.check(t, 0, []rpcCase{
		{"the log of its job", w.daemon, do, at(appendTo, "%d/log", w.jobID), succeeds},
		{"the output of its task", w.daemon, do, at(write, "%d/0.1.stdout", w.jobID), succeeds},
		{"overwriting a log", w.daemon, do, at(write, "%d/log", w.jobID), refused},
		{"removing a log", w.daemon, do, at(removeOne, "%d/log", w.jobID), refused},
		{"removing a job", w.daemon, do, at(removeOne, "%d", w.jobID), refused},
		{"the output of another task", w.daemon, do, at(write, "%d/1.1.stdout", w.jobID), refused},
		{"the log of another node's job", w.idle, do, at(appendTo, "%d/log", w.jobID), refused},
		{"the size of that log", w.daemon, do, at(dcpb.StashOp_STASH_OP_STAT, "%d/log", w.jobID), succeeds},
		{"its size for another node", w.idle, do, at(dcpb.StashOp_STASH_OP_STAT, "%d/log", w.jobID), refused},
		{"reading as the daemon", w.daemon, do, at(read, "%d/log", w.jobID), refused},
		{"reading as another user", bobs, do, at(read, "%d/log", w.jobID), refused},
		{"reading as the owner", w.alice, do, at(read, "%d/log", w.jobID), succeeds},
		{"reading as an administrator", w.admin, do, at(read, "%d/log", w.jobID), refused},
		{"its segment", w.idle, do, at(write, "log/node3/a~%d~5", now), succeeds},
		{"its segments", w.idle, do, at(list, "log/node3"), succeeds},
		{"a segment of a former node of its name", w.idle, do, at(read, "log/node3/a~1000~5"), refused},
		{"another node's segment", w.daemon, do, at(read, "log/node3/a~%d~5", now), refused},
		{"another node's segments", w.admin, do, at(list, "log/node3"), refused},
		{"the directory above", w.idle, do, at(removeOne, "log/node3/.."), refused},
		{"a file outside", w.admin, do, at(write, "../x"), refused},
	})
	m, err := w.call(t, w.job, 0, do, at(read, "%d/0.1.stdout", w.jobID))
	if data := m.(*dcpb.StashReply).Data; err != nil || !bytes.Equal(data, []byte("text\n")) {
		t.Errorf("the output read back is %q, %v", data, err)
	}
	w.deny(t, "deny user:alice read /dc/jobs/worker-job")
	w.check(t, 0, []rpcCase{{"reading what is denied", w.alice, do, at(read, "%d/log", w.jobID), refused}})
}
