package auth

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// maxStatementBytes bounds a login's record, which a node that has no login yet can propose.
const maxStatementBytes = 16 * dc.KiB

// Login records a signed statement, which the node that it names has sent.
func (s *Service) Login(ctx context.Context, req *dcpb.AuthLoginRequest) (*dcpb.AuthLogin, error) {
	l, err := s.leading("login")
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	if len(req.Statement) > maxStatementBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the statement exceeds the limit of %d bytes", maxStatementBytes)
	}
	st, err := account.ParseStatement(req.Statement)
	if err != nil {
		return nil, err
	}
	record := &command.MetaLogin{
		Node: uint64(rpc.Principal(req.Header).Node), LocalUid: st.LocalUID, User: st.User,
		IssuedMs: st.Issued.UnixMilli(), Only: st.Only,
	}
	proof, err := s.verify(ctx, l, st, req, record)
	return s.storeLogin(ctx, l, req.Header, record, proof, err)
}

// storeLogin stores the record of a local uid, unless there is a refusal already. It audits the outcome.
func (s *Service) storeLogin(
	ctx context.Context, l *leader, h *dcpb.Header, record *command.MetaLogin, proof string, err error,
) (login *dcpb.AuthLogin, _ error) {
	who := dc.Principal{Node: dc.NodeID(record.Node), UID: record.LocalUid, Via: &dc.Delegation{Anonymous: true}}
	act := strings.TrimSpace("login " + record.User)
	if err == nil {
		err = l.propose(ctx, rpc.RequestID(h), &command.MetaCommand{Op: &command.MetaCommand_Login{Login: record}})
	}
	if err == nil {
		err = l.replica.Local(func(r storage.Reader) (err error) {
			stored, _ := meta.Login(r, who.Node, record.LocalUid)
			login, err = resolve(r, stored, l.replica.Clock())
			return err
		})
	}
	if err != nil {
		s.audit(who, act, "", err)
		return nil, err
	}
	who.Via = rpc.PrincipalFrom(login.Principal).Via
	result := loginResult(login, proof)
	if len(record.Only) > 0 {
		result += ", only " + strings.Join(record.Only, " ")
	}
	s.cfg.Audit(dc.AuditEvent{Who: who, Act: act, Result: result})
	return login, nil
}

func loginResult(login *dcpb.AuthLogin, proof string) string {
	return fmt.Sprintf("ok until %s with %s", time.UnixMilli(login.ExpiresMs).UTC().Format(time.RFC3339), proof)
}

// verify completes the record of a statement that is fresh, signed by its user, and from the node that it names. It
// describes the key or the certificate.
func (s *Service) verify(
	ctx context.Context, l *leader, st account.Statement, req *dcpb.AuthLoginRequest, record *command.MetaLogin,
) (proof string, _ error) {
	now, from := l.replica.Clock(), dc.NodeID(record.Node)
	switch {
	case st.Cluster != s.cfg.Cluster || st.Node != from:
		return "", denied("the statement is for another cluster or another node than %s", from)
	case time.UnixMilli(now).Sub(st.Issued).Abs() > meta.StatementLife:
		return "", denied("the statement was not issued within %s of the cluster's time; log in again",
			meta.StatementLife)
	}
	cert := account.CertificateOf(req.Signature)
	err := l.view(ctx, func(r storage.Reader) error {
		present := newResolver(r, now)
		u, _ := meta.User(r, st.User)
		keys, _ := account.ParseKeys(u.Keys)
		if cert != nil {
			if err := account.CheckCertificate(cert, present.authorities(), st.User, time.UnixMilli(now)); err != nil {
				return err
			}
			keys, record.AuthorityHash = []ssh.PublicKey{cert}, account.KeyHash(cert.SignatureKey)
		}
		key, err := account.Verify(keys, req.Statement, req.Signature)
		if err != nil {
			return err
		}
		record.KeyHash, record.ExpiresMs, proof = account.KeyHash(key), st.End(cert).UnixMilli(), describeKey(key)
		record.KeyName = string(keyName(u, key))
		if _, err = present.login(record); err != nil {
			return err
		}
		return present.checkColleague(record)
	})
	return proof, err
}

func describeKey(key ssh.PublicKey) string {
	if cert, ok := key.(*ssh.Certificate); ok {
		return fmt.Sprintf("certificate %.80q, serial %d, of key %s by authority %s",
			cert.KeyId, cert.Serial, ssh.FingerprintSHA256(cert.Key), ssh.FingerprintSHA256(cert.SignatureKey))
	}
	return "key " + ssh.FingerprintSHA256(key)
}

// Standing gives the logins that hold on some nodes.
func (s *Service) Standing(ctx context.Context, req *dcpb.AuthStandingRequest) (*dcpb.AuthStandingReply, error) {
	l, err := s.leading("read logins")
	if err != nil {
		return nil, err
	}
	reply := &dcpb.AuthStandingReply{Versions: map[uint64]uint64{}}
	for _, node := range req.Nodes { // before the view, which is then at least as new
		if node != 0 {
			s.mu.Lock()
			reply.Versions[node] = s.loginsVersionLocked(l, dc.NodeID(node))
			s.mu.Unlock()
		}
	}
	err = l.view(ctx, func(r storage.Reader) error {
		reply.Logins = nil
		present := newResolver(r, l.replica.Clock())
		for node := range reply.Versions {
			for _, record := range slices.Collect(meta.Logins(r, dc.NodeID(node))) {
				if login, err := present.login(record); err == nil && !record.Web.GetLink() {
					reply.Logins = append(reply.Logins, login)
				}
			}
		}
		return nil
	})
	return reply, err
}

// Logout ends the login of a local uid or a web session on the calling node, or for an administrator those of a user.
func (s *Service) Logout(ctx context.Context, req *dcpb.AuthLogoutRequest) (*dcpb.AuthDone, error) {
	l, err := s.leading("logout")
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	p := rpc.Principal(req.Header)
	if req.LocalUid == nil && len(req.WebHash) == 0 {
		err := logoutUser(ctx, l, p, req.User, dc.NodeID(req.Node))
		s.audit(p, "logout "+req.User, "", err)
		return &dcpb.AuthDone{}, err
	}
	var record *command.MetaLogin
	var found bool
	err = l.view(ctx, func(r storage.Reader) error {
		if req.LocalUid != nil {
			record, found = meta.Login(r, p.Node, *req.LocalUid)
		} else {
			record, found = meta.WebLogin(r, p.Node, req.WebHash)
		}
		return nil
	})
	if err != nil || !found || record.Ended {
		return &dcpb.AuthDone{}, err
	}
	err = l.endLogins(ctx, []*command.MetaLogin{record})
	via := &dc.Delegation{User: policyName(record), Login: record.Id, Web: record.Web != nil}
	via.Key = dc.KeyName(record.KeyName)
	who := dc.Principal{Node: p.Node, UID: record.LocalUid, Via: via}
	s.audit(who, "logout "+via.User, "", err)
	return &dcpb.AuthDone{}, err
}

// logoutUser ends a user's logins on a node, or on all nodes for 0.
func logoutUser(ctx context.Context, l *leader, by dc.Principal, user string, node dc.NodeID) error {
	var records []*command.MetaLogin
	err := l.view(ctx, func(r storage.Reader) error {
		if err := authorize(r, by, dc.VerbAdmin, "sessions"); err != nil {
			return err
		}
		if _, ok := meta.User(r, user); !ok {
			return errNoUser(user)
		}
		records = slices.DeleteFunc(liveLogins(r, 0, l.replica.Clock()), func(l *command.MetaLogin) bool {
			return l.User != user || node != 0 && l.Node != uint64(node) && l.Web.GetOrigin() != uint64(node)
		})
		return nil
	})
	if err != nil {
		return err
	}
	return l.endLogins(ctx, records)
}

// liveLogins lists the records of a node, or of all nodes for 0, that have neither ended nor expired.
func liveLogins(r storage.Reader, node dc.NodeID, now int64) (records []*command.MetaLogin) {
	for l := range meta.Logins(r, node) {
		if !l.Ended && l.ExpiresMs > now {
			records = append(records, l)
		}
	}
	return records
}

// voidLogins lists the records that stand for nothing now, but might again after a change of a path below /dc/auth.
func voidLogins(r storage.Reader, path string, now int64) []*command.MetaLogin {
	var concerned func(*command.MetaLogin) bool
	switch dir, rest, _ := strings.Cut(path, "/"); dir {
	case "users", resetAdminDir:
		user, _, _ := strings.Cut(rest, "/")
		concerned = func(l *command.MetaLogin) bool { return l.User == user }
	case "ctl":
		concerned = func(l *command.MetaLogin) bool { return l.Web.GetBelieved() || l.Identity != nil }
	case "authorities":
		concerned = func(l *command.MetaLogin) bool { return len(l.AuthorityHash) > 0 }
	default:
		return nil
	}
	present := newResolver(r, now)
	return slices.DeleteFunc(liveLogins(r, 0, now), func(l *command.MetaLogin) bool {
		if !concerned(l) {
			return true
		}
		_, err := present.login(l)
		return err == nil
	})
}

// endLogins may be repeated, because each command names the login that it ends.
func (l *leader) endLogins(ctx context.Context, records []*command.MetaLogin) error {
	for _, record := range records {
		end := &command.MetaLogin{Node: record.Node, LocalUid: record.LocalUid, Id: record.Id, Ended: true}
		if record.Web != nil {
			end.Web = &command.MetaWebSession{Hash: record.Web.Hash}
		}
		c := &command.MetaCommand{Op: &command.MetaCommand_Login{Login: end}}
		if err := l.propose(ctx, l.replica.NewID(), c); err != nil {
			return err
		}
	}
	return nil
}

// sessions lists the logins that hold: all, or those of the user with a uid.
func sessions(r storage.Reader, now int64, all bool, uid uint32) (list []account.Session) {
	present := newResolver(r, now)
	for _, l := range slices.Collect(meta.Logins(r, 0)) {
		login, err := present.login(l)
		if err == nil && !l.Web.GetLink() && (all || login.Principal.Via.Subject == uid) {
			node, _ := meta.Node(r, dc.NodeID(l.Node))
			list = append(list, account.Session{
				User: policyName(l), Node: node.Name, LocalUID: l.LocalUid, Only: l.Only, Web: l.Web != nil,
				Expires: time.UnixMilli(l.ExpiresMs).UTC().Truncate(time.Second),
			})
		}
	}
	return list
}

func denied(format string, args ...any) error { return dc.Errorf(dc.Denied, "", "", format, args...) }
