package sshlogin

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"io/fs"
	"testing"

	"golang.org/x/crypto/ssh"
	"google.golang.org/grpc"

	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

const (
	adaUID  = 1001
	adaHome = sshwire.Homes + "/ada"
)

// A leader of meta takes every login for ada's.
type leader struct {
	dcpb.UnimplementedAuthServer
	local *rpc.Local
}

func (l leader) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return l.local, nil }
func (leader) Group(string) (dc.GroupID, error)                   { return dc.MetaGroup, nil }
func (leader) Replicas(dc.GroupID) []dc.NodeID                    { return []dc.NodeID{1} }

func (leader) SSHCallers(context.Context, *dcpb.AuthSSHRequest) (*dcpb.AuthSSHReply, error) {
	return &dcpb.AuthSSHReply{Callers: []*dcpb.AuthSSHCaller{{Principal: &dcpb.Principal{Uid: adaUID}}}}, nil
}

func TestALoginByCertificateGetsNoKeyThatOutlastsIt(t *testing.T) {
	signer, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	certificate := &ssh.Certificate{Key: signer.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"ada"}}
	if err := certificate.SignCert(rand.Reader, signer); err != nil {
		t.Fatal(err)
	}
	l := leader{local: rpc.NewLocal()}
	dcpb.RegisterAuthServer(l.local, l)
	admitted := errors.New("the command has got as far as the policy")
	c := call{Config: &Config{
		Users: authclient.New(client.New(client.Config{Node: 1, Nodes: l, Directory: l})),
		Env:   &tree.Env{Authorize: func(dc.Principal, dc.Verb, string) error { return admitted }},
	}}
	for _, tt := range []struct {
		key  ssh.PublicKey
		verb sshwire.Verb
		want error
	}{
		{certificate, sshwire.S3Key, dc.Denied},
		{certificate, sshwire.AddKey, dc.Denied},
		{certificate, sshwire.RevokeS3Keys, admitted},
		{signer.PublicKey(), sshwire.S3Key, admitted},
	} {
		c.Login, c.Command = sshwire.Login{User: "ada", Key: tt.key.Marshal()}, &sshwire.Command{Verb: tt.verb}
		if _, err := c.command(dc.WithPrincipal(t.Context(), dc.System(1))); !errors.Is(err, tt.want) {
			t.Errorf("%s with %s: got %v, want %v", tt.verb, tt.key.Type(), err, tt.want)
		}
	}
}

// An existingHome is a directory in the place of ada's home.
type existingHome struct {
	Files
	owner   uint32
	entries int
}

func (h *existingHome) Stat(context.Context, string) (file.Attr, error) {
	return file.Attr{Mode: file.Dir | 0o700, UID: h.owner}, nil
}

func (h *existingHome) List(context.Context, string) ([]file.Entry, error) {
	return make([]file.Entry, h.entries), nil
}

func (h *existingHome) FillDir(context.Context, file.Ino, fs.FS, uint32, uint32) error { return nil }

func (h *existingHome) OwnDir(_ context.Context, name string, uid, _, _ uint32) error {
	if name == adaHome {
		h.owner = uid
	}
	return nil
}

func TestALoginTakesOverOnlyAnEmptyDirectoryOfRoot(t *testing.T) {
	for _, tt := range []struct {
		home      existingHome
		wantOwner uint32
		want      error
	}{
		{existingHome{owner: adaUID, entries: 1}, adaUID, nil},
		{existingHome{owner: 0}, adaUID, nil},
		{existingHome{owner: 0, entries: 1}, 0, dc.Denied},
		{existingHome{owner: 1002}, 1002, dc.Denied},
	} {
		home := tt.home
		c := call{Config: &Config{Files: &home}}
		err := c.makeHome(t.Context(), user{Principal: dc.Principal{UID: adaUID}}, adaHome)
		if !errors.Is(err, tt.want) || home.owner != tt.wantOwner {
			t.Errorf("%+v: got the owner %d, %v; want %d, %v", tt.home, home.owner, err, tt.wantOwner, tt.want)
		}
	}
}
