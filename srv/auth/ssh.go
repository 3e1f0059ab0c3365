package auth

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// SSHCallers says whom the holders of public keys act as now. The asking member checks that they have the private ones.
// A workspace may ask about its own user, to learn that a key has been removed.
func (s *Service) SSHCallers(ctx context.Context, req *dcpb.AuthSSHRequest) (*dcpb.AuthSSHReply, error) {
	l, err := s.leading("check SSH keys")
	if err != nil {
		return nil, err
	}
	by := rpc.Principal(req.Header)
	ofAnother := func(l *dcpb.AuthSSHRequest_Login) bool { return l.User != by.Via.User }
	if !by.Daemon() && (!by.InSSHSession() || slices.ContainsFunc(req.Logins, ofAnother)) {
		return nil, denied("only a node's daemon may check SSH keys")
	}
	reply := &dcpb.AuthSSHReply{Callers: make([]*dcpb.AuthSSHCaller, len(req.Logins))}
	return reply, l.view(ctx, func(r storage.Reader) error {
		rules, err := rulesOf(r)
		if err != nil {
			return err
		}
		users := newResolver(r, l.replica.Clock())
		for i, login := range req.Logins {
			if reply.Callers[i], err = users.sshCaller(rules, by.Node, login); err != nil {
				reply.Callers[i] = &dcpb.AuthSSHCaller{Refusal: strings.ToValidUTF8(err.Error(), "?")}
			}
		}
		return nil
	})
}

func (r resolver) sshCaller(
	rules *policy.Rules, node dc.NodeID, login *dcpb.AuthSSHRequest_Login,
) (*dcpb.AuthSSHCaller, error) {
	u, exists := meta.User(r, login.User)
	if !exists {
		return nil, denied("there is no user %.80s in /dc/auth/users", login.User)
	}
	key, err := ssh.ParsePublicKey(login.Key)
	if err != nil {
		return nil, err
	}
	if err := r.checkSSHKey(u, key, cmp.Or(login.AdmittedMs, r.now)); err != nil {
		return nil, err
	}
	if u.Disabled {
		return nil, denied("user %s is disabled", u.Name)
	}
	who := dc.Principal{UID: u.GetUid(), GID: gidOf(u), Groups: gidsOf(r, u), Node: node, Command: "ssh"}
	who.Via = &dc.Delegation{User: u.Name, Subject: who.UID, Login: dc.PasswordLogin, Unchecked: true, SSH: true}
	who.Via.Key = keyName(u, key)
	if d := rules.Decide(who, dc.VerbExec, "svc/"+sshwire.GatewayJob, false); !d.Allow {
		return nil, denied("%s", d.Why)
	}
	return &dcpb.AuthSSHCaller{
		Principal: rpc.PrincipalHeader(who), UserId: u.Id, Withdrawal: rules.LatestWithdrawal(who.UID),
	}, nil
}

func (r resolver) checkSSHKey(u *command.MetaUser, key ssh.PublicKey, atMs int64) error {
	if cert, ok := key.(*ssh.Certificate); ok {
		return account.CheckCertificate(cert, r.authorities(), u.Name, time.UnixMilli(atMs))
	}
	if r.checkProof(&command.MetaLogin{KeyHash: account.KeyHash(key)}, u) != nil {
		return denied("the key is not in /dc/auth/users/%s/keys", u.Name)
	}
	return nil
}

// authorizeChange checks the right to change a path below /dc/auth. A client of the SSH gateway needs only the right to
// write its own keys, also for those of the protocols; changeProtocol lets it change nothing else there.
func authorizeChange(r storage.Reader, p dc.Principal, path string) error {
	if p.AtSSHGateway() && (path == ownKeys(p) || strings.HasPrefix(path, account.ProtocolsDir)) {
		return authorize(r, p, dc.VerbWrite, ownKeys(p))
	}
	return authorize(r, p, dc.VerbAdmin, path)
}

func ownKeys(p dc.Principal) string { return "users/" + p.Via.User + "/keys" }

// removeKey drops a user's lines with a key. If the caller wrote back the other lines, it could restore a key that an
// administrator has removed meanwhile.
func (st *state) removeKey(name, fingerprint string) error {
	var kept strings.Builder
	old := string(st.users[name].GetKeys())
	for line := range strings.Lines(old) {
		if keys, _ := account.ParseKeys([]byte(line)); len(keys) == 0 || ssh.FingerprintSHA256(keys[0]) != fingerprint {
			kept.WriteString(line)
		}
	}
	if kept.Len() == len(old) {
		return dc.Errorf(dc.NotFound, "", "", "user %s has no key with the fingerprint %.80q", name, fingerprint)
	}
	return st.setKeys(name, kept.String())
}
