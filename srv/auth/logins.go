package auth

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// maxStatementBytes bounds a login's record, which a node that has no login yet can propose.
const maxStatementBytes = 16 * dc.KiB

// Login records a signed statement, which the node that it names has sent.
func (s *Service) Login(ctx context.Context, req *dcpb.AuthLoginRequest) (login *dcpb.AuthLogin, err error) {
	l, err := s.leading("login")
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Format012.Check(); err != nil {
		return nil, err
	}
	if len(req.Statement) > maxStatementBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the statement exceeds the limit of %d bytes", maxStatementBytes)
	}
	st, err := account.ParseStatement(req.Statement)
	if err != nil {
		return nil, err
	}
	who := dc.Principal{Node: rpc.Principal(req.Header).Node, UID: st.LocalUID, Via: &dc.Delegation{Anonymous: true}}
	record, key, err := s.verify(ctx, l, who.Node, st, req)
	if err == nil {
		c := &command.MetaCommand{Op: &command.MetaCommand_Login{Login: record}}
		err = l.propose(ctx, rpc.RequestID(req.Header), c)
	}
	if err == nil {
		err = l.replica.Local(func(r storage.Reader) (err error) {
			stored, _ := meta.Login(r, who.Node, st.LocalUID)
			login, err = resolve(r, stored, l.replica.Clock())
			return err
		})
	}
	if err != nil {
		s.audit(who, "login "+st.User, "", err)
		return nil, err
	}
	who.Via = rpc.PrincipalFrom(login.Principal).Via
	result := fmt.Sprintf("ok until %s with key %s", st.Expires.UTC().Format(time.RFC3339), ssh.FingerprintSHA256(key))
	if len(st.Only) > 0 {
		result += ", only " + strings.Join(st.Only, " ")
	}
	s.cfg.Audit(dc.AuditEvent{Who: who, Act: "login " + st.User, Result: result})
	return login, nil
}

// verify returns the record of a statement that is fresh, signed by its user, and from the node that it names.
func (s *Service) verify(
	ctx context.Context, l *leader, from dc.NodeID, st account.Statement, req *dcpb.AuthLoginRequest,
) (record *command.MetaLogin, key ssh.PublicKey, _ error) {
	now := l.replica.Clock()
	switch {
	case st.Cluster != s.cfg.Cluster || st.Node != from:
		return nil, nil, denied("the statement is for another cluster or another node than %s", from)
	case time.UnixMilli(now).Sub(st.Issued).Abs() > meta.StatementLife:
		return nil, nil, denied("the statement was not issued within %s of the cluster's time; log in again",
			meta.StatementLife)
	}
	err := l.view(ctx, func(r storage.Reader) (err error) {
		u, _ := meta.User(r, st.User)
		keys, _ := account.ParseKeys(u.Keys)
		if key, err = account.Verify(keys, req.Statement, req.Signature); err != nil {
			return err
		}
		record = &command.MetaLogin{
			Node: uint64(from), LocalUid: st.LocalUID, User: st.User, KeyHash: account.KeyHash(key),
			IssuedMs: st.Issued.UnixMilli(), ExpiresMs: st.Expires.UnixMilli(), Only: st.Only,
		}
		_, err = resolve(r, record, now)
		return err
	})
	return record, key, err
}

// resolve gives the principal that a record stands for now, or says why it stands for none.
func resolve(r storage.Reader, l *command.MetaLogin, now int64) (*dcpb.AuthLogin, error) {
	if l.Ended || l.ExpiresMs <= now {
		return nil, denied("the login has ended")
	}
	if l.Web != nil {
		return resolveWeb(r, l, now)
	}
	return resolveUser(r, l)
}

// resolveUser is resolve for a record that has its own proof of the user.
func resolveUser(r storage.Reader, l *command.MetaLogin) (*dcpb.AuthLogin, error) {
	u, _ := meta.User(r, l.User)
	keys, _ := account.ParseKeys(u.Keys)
	node, _ := meta.Node(r, dc.NodeID(l.Node))
	switch {
	case node.State != command.MetaNode_STATE_ACTIVE:
		return nil, denied("the node has been removed")
	case !slices.ContainsFunc(keys, func(k ssh.PublicKey) bool { return bytes.Equal(account.KeyHash(k), l.KeyHash) }):
		return nil, denied("the user or the key has been removed")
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
		p.UID, p.GID, p.Groups = u.GetUid(), gidOf(u), u.Gids
		via.Unchecked = p.UID != l.LocalUid
	}
	return &dcpb.AuthLogin{LocalUid: l.LocalUid, ExpiresMs: l.ExpiresMs, Principal: rpc.PrincipalHeader(p)}, nil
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
		for node := range reply.Versions {
			for _, record := range slices.Collect(meta.Logins(r, dc.NodeID(node))) {
				if login, err := resolve(r, record, l.replica.Clock()); err == nil && !record.Web.GetLink() {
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
	if err := s.cfg.Format012.Check(); err != nil {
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
		concerned = func(l *command.MetaLogin) bool { return l.Web.GetBelieved() }
	default:
		return nil
	}
	return slices.DeleteFunc(liveLogins(r, 0, now), func(l *command.MetaLogin) bool {
		if !concerned(l) {
			return true
		}
		_, err := resolve(r, l, now)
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
	for _, l := range slices.Collect(meta.Logins(r, 0)) {
		login, err := resolve(r, l, now)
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
