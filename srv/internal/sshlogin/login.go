package sshlogin

import (
	"context"
	"fmt"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// nobody is the uid in the audit log of a client whose uid is not known.
const nobody = 65534

// A user is whom a login stands for.
type user struct {
	dc.Principal
	id, withdrawal uint64
}

// acting returns a context whose calls have the user's rights, and not the daemon's.
func (u user) acting(ctx context.Context) context.Context { return dc.WithPrincipal(ctx, u.Principal) }

// callers asks the leader of meta about logins.
func (c call) callers(ctx context.Context, logins ...sshwire.Login) (callers []*dcpb.AuthSSHCaller, _ error) {
	var asked []*dcpb.AuthSSHRequest_Login
	for _, l := range logins {
		asked = append(asked, &dcpb.AuthSSHRequest_Login{User: shownName(l.User), Key: l.Key, AdmittedMs: l.AdmittedMs})
	}
	err := c.Users.Query(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.SSHCallers(ctx, &dcpb.AuthSSHRequest{Header: h, Logins: asked})
		callers = reply.GetCallers()
		return err
	})
	for _, caller := range callers {
		if caller.Refusal == "" && caller.Principal.GetUid() == 0 && !c.settings.AllowRoot {
			caller.Refusal = "root may log in only after `dcctl ssh start --allow-root`"
		}
	}
	return callers, err
}

// shownName replaces a name that no user can have, since it may be a password.
func shownName(name string) string {
	if policy.CheckName(name) != nil {
		return "?"
	}
	return name
}

func (c call) check(ctx context.Context) (refusals []string, _ error) {
	callers, err := c.callers(ctx, c.Check...)
	for _, caller := range callers {
		refusals = append(refusals, caller.Refusal)
	}
	return refusals, err
}

// user gives the present rights of the request's login.
func (c call) user(ctx context.Context) (user, error) {
	callers, err := c.callers(ctx, c.Login)
	if err != nil {
		return user{}, err
	}
	caller := callers[0]
	if caller.Refusal != "" {
		return user{}, denied("%s", caller.Refusal)
	}
	return user{rpc.PrincipalFrom(caller.Principal), caller.UserId, caller.Withdrawal}, nil
}

func (c call) admit(ctx context.Context) (uid uint32, _ error) {
	u, err := c.user(ctx)
	if err == nil {
		c.audit(u.Principal, "login "+c.Login.User, "ok with "+describeKey(c.Login.Key))
		c.noteLogin(u)
	}
	return u.UID, err
}

func (c call) auditRefusal(context.Context) (done, error) {
	stranger := dc.Principal{Node: c.Env.Node, UID: nobody, Via: &dc.Delegation{Anonymous: true}}
	c.audit(stranger, "login "+shownName(c.Login.User), "refused "+describeKey(c.Login.Key)+": "+c.Refused)
	return done{}, nil
}

func (c call) audit(who dc.Principal, act, result string) {
	c.Env.Audit(dc.AuditEvent{Who: who, Act: "ssh " + act + " from " + c.Client, Result: result})
}

func describeKey(encoded []byte) string {
	switch key, _ := ssh.ParsePublicKey(encoded); key := key.(type) {
	case nil:
		return "a client without a key"
	case *ssh.Certificate:
		return fmt.Sprintf("certificate %.80q, serial %d, of %s", key.KeyId, key.Serial,
			ssh.FingerprintSHA256(key.SignatureKey))
	default:
		return "key " + ssh.FingerprintSHA256(key)
	}
}
