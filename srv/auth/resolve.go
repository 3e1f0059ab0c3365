package auth

import (
	"bytes"
	"slices"
	"sync"

	"golang.org/x/crypto/ssh"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// A resolver says whom the records of logins stand for, in one view and at one time. It reads the row of the policy,
// which can be large, at most once.
type resolver struct {
	storage.Reader
	now         int64
	auth        func() *command.MetaAuth
	authorities func() []ssh.PublicKey
}

func newResolver(r storage.Reader, now int64) resolver {
	auth := sync.OnceValue(func() *command.MetaAuth { return meta.Auth(r) })
	return resolver{r, now, auth, sync.OnceValue(func() []ssh.PublicKey {
		keys, _ := account.ParseKeys([]byte(auth().Authorities)) // they were validated when they were stored
		return keys
	})}
}

// resolve is for a single record.
func resolve(r storage.Reader, l *command.MetaLogin, now int64) (*dcpb.AuthLogin, error) {
	return newResolver(r, now).login(l)
}

// login gives the principal that a record stands for, or says why it stands for none.
func (r resolver) login(l *command.MetaLogin) (*dcpb.AuthLogin, error) {
	if l.Ended || l.ExpiresMs <= r.now {
		return nil, denied("the login has ended")
	}
	if l.Web != nil {
		return r.web(l)
	}
	return r.user(l)
}

// checkProof refuses a record whose key, authority or identity does not prove its user any more.
func (r resolver) checkProof(l *command.MetaLogin, u *command.MetaUser) error {
	has := func(keys []ssh.PublicKey, hash []byte) bool {
		return slices.ContainsFunc(keys, func(k ssh.PublicKey) bool { return bytes.Equal(account.KeyHash(k), hash) })
	}
	switch {
	case l.Identity != nil:
		if p := providerOf(r.auth()); p.SubjectIssuer() != l.Identity.Issuer || clientsOf(p) != l.OidcClient ||
			!proto.Equal(u.Identity, l.Identity) {
			return denied("the provider, the user or its subject has been removed")
		}
	case len(l.AuthorityHash) > 0:
		if !has(r.authorities(), l.AuthorityHash) {
			return denied("the authority has been removed")
		} else if u.Name == "" {
			return denied("there is no user %s in /dc/auth/users", l.User)
		}
	default:
		if keys, _ := account.ParseKeys(u.Keys); !has(keys, l.KeyHash) {
			return denied("the user or the key has been removed")
		}
	}
	return nil
}

// user is login for a record that has its own proof of the user.
func (r resolver) user(l *command.MetaLogin) (*dcpb.AuthLogin, error) {
	u, _ := meta.User(r, l.User)
	node, _ := meta.Node(r, dc.NodeID(l.Node))
	switch err := r.checkProof(l, u); {
	case node.State != command.MetaNode_STATE_ACTIVE:
		return nil, denied("the node has been removed")
	case err != nil:
		return nil, err
	case u.Disabled:
		return nil, denied("user %s is disabled", u.Name)
	case l.LocalUid != 0 && l.LocalUid != u.GetUid():
		return nil, denied("user %s has uid %d, and only that uid and root can log in as it, not uid %d; "+
			"an administrator can write `uid %[3]d` to /dc/auth/users/%[1]s/ctl", u.Name, u.GetUid(), l.LocalUid)
	}
	admins, _ := meta.UserGroup(r, policy.AdminGroup)
	admin := slices.Contains(admins.Members, u.Name)
	via := &dc.Delegation{
		User: u.Name, Subject: u.GetUid(), Login: l.Id, Admin: admin && !node.Worker, Narrowed: len(l.Only) > 0,
		Key: dc.KeyName(l.KeyName),
	}
	for _, only := range l.Only {
		grant, err := account.ParseGrant(only, nil)
		if err != nil {
			return nil, err
		}
		via.Only = append(via.Only, grant)
	}
	p := dc.Principal{Node: dc.NodeID(l.Node), Via: via}
	if l.LocalUid != 0 || !admin {
		p.UID, p.GID, p.Groups = u.GetUid(), gidOf(u), gidsOf(r, u)
		via.Unchecked = p.UID != l.LocalUid
	}
	return &dcpb.AuthLogin{LocalUid: l.LocalUid, ExpiresMs: l.ExpiresMs, Principal: rpc.PrincipalHeader(p)}, nil
}

// web is login for a web session or a link. One that comes from a login has the present rights of that.
func (r resolver) web(l *command.MetaLogin) (login *dcpb.AuthLogin, err error) {
	origin, _ := meta.Node(r, dc.NodeID(l.Web.Origin))
	here, _ := meta.Node(r, dc.NodeID(l.Node))
	parent, _ := meta.Login(r, dc.NodeID(l.Web.Origin), l.LocalUid)
	switch {
	case origin.State != command.MetaNode_STATE_ACTIVE || here.State != command.MetaNode_STATE_ACTIVE:
		err = denied("the node has been removed")
	case l.Web.Believed:
		login, err = r.believed(l)
	case l.Identity != nil:
		login, err = r.user(l)
	case l.Web.SshUntilMs != 0:
		login, err = r.overSSH(l)
	case parent.Id != l.Web.Parent:
		err = denied("the login that has made the link has ended")
	default:
		login, err = r.login(parent)
	}
	if err != nil {
		return nil, err
	}
	p := rpc.PrincipalFrom(login.Principal)
	p.Node, p.Command = dc.NodeID(l.Node), "web"
	p.Via.Login, p.Via.Web, p.Via.Unchecked = l.Id, true, true
	p.Via.Worker = origin.Worker // or root there could get a member's rights from the logins on it
	return &dcpb.AuthLogin{
		LocalUid: l.LocalUid, ExpiresMs: l.ExpiresMs, Principal: rpc.PrincipalHeader(p), WebHash: l.Web.Hash,
	}, nil
}

func (r resolver) believed(l *command.MetaLogin) (*dcpb.AuthLogin, error) {
	switch u, exists := meta.User(r, l.User); {
	case r.auth().Enforce:
		return nil, denied("the link was made without a login, and the mode is enforce")
	case l.User != "" && (!exists || u.GetUid() != l.LocalUid):
		return nil, denied("user %s has been removed, or has another uid", l.User)
	case u.Disabled:
		return nil, denied("user %s is disabled", l.User)
	}
	via := &dc.Delegation{User: policyName(l), Subject: l.LocalUid, Admin: l.LocalUid == 0}
	p := dc.Principal{UID: l.LocalUid, GID: l.Web.Gid, Groups: l.Web.Gids, Via: via}
	return &dcpb.AuthLogin{Principal: rpc.PrincipalHeader(p)}, nil
}
