package cluster

import (
	"context"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/svc/svcpb"
)

func init() {
	rows := map[string]workerAccess{}
	everyMethod(rows, closed, "dc.v1.Auth", "Change", "Caller", "WebLogin")
	everyMethod(rows, asNode, "dc.v1.Auth", "Rules", "Standing", "Login", "Logout", "BeginOIDC", "FinishOIDC")
	everyMethod(rows, asNode, "dc.v1.Auth", "Accounts")
	everyMethod(rows, asUser, "dc.v1.Auth", "Read", "WebLink", "SSHCallers")
	everyMethod(rows, asUser, "dc.v1.Listeners", "State")
	workerSuites["auth"] = workerSuite{rows, checkAuth}

	rows = map[string]workerAccess{}
	everyMethod(rows, asNode, "dc.v1.Svc", "Watch")
	everyMethod(rows, asNode, "dc.svc.v1.Registry", "Announce", "Find")
	everyMethod(rows, closed, "dc.svc.v1.Registry", "Relay")
	workerSuites["svc"] = workerSuite{rows, checkSvc}

	rows = map[string]workerAccess{}
	everyMethod(rows, asNode, "dc.address.v1.Leader", "List")
	everyMethod(rows, closed, "dc.address.v1.Leader", "Add", "Remove", "Move", "Renew")
	everyMethod(rows, closed, "dc.address.v1.Member", "Check", "Wake")
	workerSuites["addresses"] = workerSuite{rows, func(t *testing.T, w *workerWorld) {
		w.check(t, dc.MetaGroup, []rpcCase{{"the list", w.idle, "/dc.address.v1.Leader/List", nil, succeeds}})
	}}
}

func checkAuth(t *testing.T, w *workerWorld) {
	w.check(t, 0, []rpcCase{
		{"a listener", w.alice, dcpb.Listeners_State_FullMethodName, &dcpb.ListenerRequest{Protocol: "kafka"}, succeeds},
	})
	const login, logout = dcpb.Auth_Login_FullMethodName, dcpb.Auth_Logout_FullMethodName
	const read = dcpb.Auth_Read_FullMethodName
	statement, signature := w.statement(t, 2, "bob", w.bob.UID)
	unsigned, _ := w.statement(t, 3, "boss", 0)
	w.deny(t, "deny user:alice read /dc/auth/policy")
	w.check(t, dc.MetaGroup, []rpcCase{
		{"the rules", w.idle, dcpb.Auth_Rules_FullMethodName, nil, succeeds},
		{"the names", w.idle, dcpb.Auth_Accounts_FullMethodName, nil, succeeds},
		{"logins", w.idle, dcpb.Auth_Standing_FullMethodName, &dcpb.AuthStandingRequest{Nodes: []uint64{2}}, succeeds},
		{
			"another node's statement", w.idle, login,
			&dcpb.AuthLoginRequest{Statement: statement, Signature: signature}, refused,
		},
		{
			"another statement's signature", w.idle, login,
			&dcpb.AuthLoginRequest{Statement: unsigned, Signature: signature}, refused,
		},
		{"a user everywhere", w.idle, logout, &dcpb.AuthLogoutRequest{User: "alice"}, refused},
		{"a user, as an administrator", w.admin, logout, &dcpb.AuthLogoutRequest{User: "alice"}, refused},
		{
			"a uid of another node", w.idle, logout,
			&dcpb.AuthLogoutRequest{LocalUid: proto.Uint32(w.alice.UID), User: "alice", Node: 2}, admitted,
		},
		{"a user, who is still logged in", w.alice, read, &dcpb.AuthReadRequest{Path: "users/bob/status"}, succeeds},
		{
			"a link", w.alice, dcpb.Auth_WebLink_FullMethodName,
			&dcpb.AuthWebLinkRequest{Hash: make([]byte, 32)}, succeeds,
		},
		{"a login by OIDC", w.idle, dcpb.Auth_BeginOIDC_FullMethodName, &dcpb.AuthBeginOIDCRequest{}, admitted},
		{
			"a web session by OIDC", w.idle, dcpb.Auth_FinishOIDC_FullMethodName,
			&dcpb.AuthFinishOIDCRequest{WebHash: make([]byte, 32)}, refused,
		},
		{"a web session", w.idle, logout, &dcpb.AuthLogoutRequest{WebHash: make([]byte, 32)}, refused},
		{"SSH keys, as a login", w.alice, dcpb.Auth_SSHCallers_FullMethodName, &dcpb.AuthSSHRequest{}, refused},
		{"SSH keys, as a job", w.job, dcpb.Auth_SSHCallers_FullMethodName, &dcpb.AuthSSHRequest{}, refused},
		{"what is denied", w.alice, read, &dcpb.AuthReadRequest{Path: "policy"}, refused},
	})
	eventually(t, "a heartbeat that confirms the worker's logins", func(ctx context.Context) error {
		reply, err := w.c.Meta(2).Heartbeat(ctx, &dcpb.MetaHeartbeatRequest{HasLogins: true})
		if err == nil && !reply.AuthConfirmed {
			return fmt.Errorf("got %v", reply)
		}
		return err
	})

	// A worker that goes on using a login after its end.
	bob := w.login(t, 2, "bob", w.bob.UID)
	w.check(t, dc.MetaGroup, []rpcCase{
		{"a new login", bob, read, &dcpb.AuthReadRequest{Path: "sessions"}, succeeds},
		{"its own uid", w.daemon, logout, &dcpb.AuthLogoutRequest{LocalUid: proto.Uint32(bob.UID)}, succeeds},
	})
	eventually(t, "the login to end", func(context.Context) error {
		if _, err := w.call(t, bob, dc.MetaGroup, dcpb.Meta_KVGroups_FullMethodName, nil); !isRefusal(err) {
			return fmt.Errorf("got %v", err)
		}
		return nil
	})
	w.check(t, dc.MetaGroup, []rpcCase{{"after all that", w.alice, dcpb.Meta_KVGroups_FullMethodName, nil, succeeds}})
}

func checkSvc(t *testing.T, w *workerWorld) {
	jobs := w.group(t, "jobs")
	w.check(t, jobs, []rpcCase{
		{"all services", w.idle, dcpb.Svc_Watch_FullMethodName, nil, succeeds},
		{"the names", w.idle, svcpb.Registry_Find_FullMethodName, nil, succeeds},
	})
	w.deny(t, "deny user:alice write /dc/svc/svc-denied")
	req := &svcpb.AnnounceRequest{Serial: 1}
	for i, by := range []dc.Principal{w.alice, w.alice, w.bob, w.daemon} {
		name := []string{"svc-own", "svc-denied", "svc-bob", "svc-daemon"}[i]
		req.Entries = append(req.Entries, &svcpb.Entry{Name: name, Port: 8000, By: rpc.PrincipalHeader(by)})
	}
	reply, err := w.call(t, w.daemon, jobs, svcpb.Registry_Announce_FullMethodName, req)
	check(t, err)
	got := map[uint32]dc.Kind{}
	for _, r := range reply.(*svcpb.AnnounceReply).Refused {
		got[r.Entry] = dc.Kind(r.Kind)
	}
	if len(got) != 3 || got[1] != dc.Denied || got[2] != dc.Denied || got[3] != dc.Denied {
		t.Errorf("the refused entries are %v, want all but the first", got)
	}
}
