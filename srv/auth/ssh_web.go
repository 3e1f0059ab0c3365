package auth

import (
	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

// linkOverSSH makes the record of a link for a client of the gateway on a node. The connection may end at once, so the
// record has the key itself, and no parent.
func linkOverSSH(
	r storage.Reader, node dc.NodeID, login *dcpb.AuthSSHRequest_Login, now int64,
) (*command.MetaLogin, error) {
	rules, err := rulesOf(r)
	if err != nil {
		return nil, err
	}
	caller, err := newResolver(r, now).sshCaller(rules, node, login)
	if err != nil {
		return nil, err
	}
	who := rpc.PrincipalFrom(caller.Principal)
	if who.UID == 0 {
		return nil, denied("root gets its links on a full member, not over SSH")
	}
	key, _ := ssh.ParsePublicKey(login.Key) // sshCaller has accepted it
	link := &command.MetaLogin{User: login.User, LocalUid: who.UID, KeyHash: account.KeyHash(key)}
	link.KeyName = string(who.Key())
	until := now + (dc.WebLinkLife + dc.WebSessionLife).Milliseconds()
	if cert, ok := key.(*ssh.Certificate); ok {
		link.KeyHash, link.AuthorityHash = account.KeyHash(cert.Key), account.KeyHash(cert.SignatureKey)
		until = int64(min(uint64(until/1000), cert.ValidBefore)) * 1000
	}
	if until <= now { // a connection can outlast its certificate
		return nil, denied("the certificate has expired")
	}
	link.ExpiresMs = min(now+dc.WebLinkLife.Milliseconds(), until)
	link.Web = &command.MetaWebSession{Link: true, Origin: uint64(node), SshUntilMs: until}
	return link, nil
}

// overSSH is login for such a link, or its session. Like everything over SSH, it is never an administrator's.
func (r resolver) overSSH(l *command.MetaLogin) (*dcpb.AuthLogin, error) {
	login, err := r.user(l)
	if err == nil {
		login.Principal.Via.Admin = false
	}
	return login, err
}
