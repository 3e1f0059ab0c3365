package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

func init() {
	rows := map[string]workerAccess{dcpb.Auth_Read_FullMethodName: asUser, dcpb.Auth_Change_FullMethodName: closed}
	everyMethod(rows, asNode, "dc.v1.Auth", "Rules", "Standing", "Login", "Logout")
	workerSuites["auth"] = workerSuite{rows, checkAuth}
}

func checkAuth(t *testing.T, w *workerWorld) {
	const login, logout, read = dcpb.Auth_Login_FullMethodName, dcpb.Auth_Logout_FullMethodName, dcpb.Auth_Read_FullMethodName
	id, err := pki.LoadIdentity(w.c.nodes[0].dir)
	if err != nil {
		t.Fatal(err)
	}
	bobOn := func(node dc.NodeID, ownKey bool) *dcpb.AuthLoginRequest {
		now, signer := time.Now(), Signer("stranger")
		statement := account.Statement{
			Cluster: id.Cluster, Node: node, LocalUID: w.bob.UID, User: "bob", Issued: now, Expires: now.Add(time.Hour),
		}.Encode()
		if ownKey {
			signer = w.signer
		}
		signature, err := account.Sign(signer, statement)
		if err != nil {
			t.Fatal(err)
		}
		return &dcpb.AuthLoginRequest{Statement: statement, Signature: signature}
	}
	w.deny(t, "deny user:alice read /dc/auth/policy")
	w.check(t, dc.MetaGroup, []rpcCase{
		{"the rules", w.idle, dcpb.Auth_Rules_FullMethodName, &dcpb.AuthRulesRequest{}, succeeds},
		{"who is logged in", w.idle, dcpb.Auth_Standing_FullMethodName, &dcpb.AuthStandingRequest{Nodes: []uint64{2}}, succeeds},
		{"a login with another key", w.daemon, login, bobOn(2, false), refused},
		{"a login that was signed for another node", w.daemon, login, bobOn(3, true), refused},
		{"a user's logins, as the daemon", w.idle, logout, &dcpb.AuthLogoutRequest{User: "alice"}, refused},
		{"a user's logins, as an administrator", w.admin, logout, &dcpb.AuthLogoutRequest{User: "alice"}, refused},
		{"a uid on another node", w.idle, logout, &dcpb.AuthLogoutRequest{LocalUid: &w.alice.UID, Node: 2}, succeeds},
		{"a user's status", w.alice, read, &dcpb.AuthReadRequest{Path: "users/bob/status"}, succeeds},
		{"what a rule denies", w.alice, read, &dcpb.AuthReadRequest{Path: "policy"}, refused},
	})
	reply, err := w.call(t, w.alice, dc.MetaGroup, read, &dcpb.AuthReadRequest{Path: "sessions"})
	if err != nil {
		t.Fatal(err)
	}
	if text := string(reply.(*dcpb.AuthReadReply).Text); !strings.Contains(text, "alice") || strings.Contains(text, "boss") {
		t.Errorf("alice should still be logged in, and see only that: %s", text)
	}
	eventually(t, "a heartbeat that confirms the worker's logins", func(ctx context.Context) error {
		reply, err := w.c.Meta(2).Heartbeat(ctx, &dcpb.MetaHeartbeatRequest{HasLogins: true})
		if err == nil && !reply.AuthConfirmed {
			return errors.New("it is not confirmed")
		}
		return err
	})
}
