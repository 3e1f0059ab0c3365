package auth

import (
	"cmp"
	"context"
	"crypto/sha256"
	"slices"
	"strconv"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// WebLink records a link that signs the caller in on the web listener of any member.
func (s *Service) WebLink(ctx context.Context, req *dcpb.AuthWebLinkRequest) (*dcpb.AuthLogin, error) {
	p := rpc.Principal(req.Header)
	link, err := s.storeWeb(ctx, req.Header, req.Hash, func(r storage.Reader, now int64) (*command.MetaLogin, error) {
		if req.Ssh == nil {
			return linkFor(r, p, now)
		} else if !p.Daemon() {
			return nil, denied("only a node's daemon may make a link for an SSH key")
		} else if err := s.cfg.Formats.Check(dc.Format015); err != nil {
			return nil, err
		}
		return linkOverSSH(r, p.Node, req.Ssh, now)
	})
	if req.Ssh == nil || !p.Daemon() { // the daemon audits it with the client's address
		s.audit(p, "web link", "", err)
	}
	return link, err
}

// linkFor makes the record of a link for a caller who is logged in, or whose uid is believed.
func linkFor(r storage.Reader, p dc.Principal, now int64) (*command.MetaLogin, error) {
	link := &command.MetaLogin{
		ExpiresMs: now + dc.WebLinkLife.Milliseconds(),
		Web:       &command.MetaWebSession{Link: true, Origin: uint64(p.Node)},
	}
	switch {
	case p.Via == nil || p.Job != "" || p.Via.Web:
		return nil, denied("only a user can make a link, with `dcctl web login`")
	case p.Via.Believed:
		u, _ := userWithUID(r, p.UID)
		link.User, link.LocalUid = u.GetName(), p.UID
		link.Web.Believed, link.Web.Gid, link.Web.Gids = true, p.GID, p.Groups
		return link, nil
	}
	for _, parent := range liveLogins(r, p.Node, now) {
		if parent.Id == p.Via.Login && parent.Web == nil {
			link.User, link.LocalUid, link.Only, link.Web.Parent = parent.User, parent.LocalUid, parent.Only, parent.Id
			link.ExpiresMs, link.KeyName = min(link.ExpiresMs, parent.ExpiresMs), parent.KeyName
			return link, nil
		}
	}
	return nil, denied("uid %d is not logged in on this node; run `dcctl login USER`", p.UID)
}

// WebLogin uses up a link for a session on the calling node.
func (s *Service) WebLogin(ctx context.Context, req *dcpb.AuthWebLoginRequest) (*dcpb.AuthLogin, error) {
	daemon := rpc.Principal(req.Header)
	if !daemon.Daemon() {
		return nil, denied("only a node's daemon may begin a web session")
	}
	login, err := s.storeWeb(ctx, req.Header, req.Hash, func(r storage.Reader, now int64) (*command.MetaLogin, error) {
		session, _ := meta.WebLogin(r, dc.NodeID(req.LinkNode), req.LinkHash)
		if !session.Web.GetLink() || session.Ended || session.ExpiresMs <= now {
			return nil, denied("the link has expired or has been used; make another with `dcctl web login`")
		}
		session.Web.Link, session.Web.LinkHash = false, req.LinkHash
		session.ExpiresMs = now + dc.WebSessionLife.Milliseconds()
		if until := session.Web.SshUntilMs; until != 0 {
			session.ExpiresMs = min(session.ExpiresMs, until)
		} else if !session.Web.Believed {
			parent, _ := meta.Login(r, dc.NodeID(session.Web.Origin), session.LocalUid)
			session.ExpiresMs = min(session.ExpiresMs, parent.ExpiresMs)
		}
		return session, nil
	})
	s.auditWebLogin(daemon.Node, login, "a link", err)
	return login, err
}

func (s *Service) auditWebLogin(node dc.NodeID, login *dcpb.AuthLogin, proof string, err error) {
	if err != nil {
		s.audit(dc.Principal{Node: node, UID: dc.WebNobody, Via: &dc.Delegation{Web: true}}, "login", "", err)
		return
	}
	who := rpc.PrincipalFrom(login.Principal)
	s.cfg.Audit(dc.AuditEvent{Who: who, Act: "login " + who.Via.User, Result: loginResult(login, proof)})
}

// storeWeb stores the session or link that draft makes, under a hash on the calling node. It may be repeated.
func (s *Service) storeWeb(
	ctx context.Context, h *dcpb.Header, hash []byte,
	draft func(r storage.Reader, now int64) (*command.MetaLogin, error),
) (login *dcpb.AuthLogin, _ error) {
	l, err := s.leading("sign in")
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format013); err != nil {
		return nil, err
	}
	if len(hash) != sha256.Size {
		return nil, invalid("expected a hash of %d bytes", sha256.Size)
	}
	node, now := rpc.Principal(h).Node, l.replica.Clock()
	var record *command.MetaLogin
	var surplus []*command.MetaLogin
	err = l.view(ctx, func(r storage.Reader) (err error) {
		if _, stored := meta.WebLogin(r, node, hash); stored { // by an earlier attempt
			record = nil
			return nil
		}
		if record, err = draft(r, now); err != nil {
			return err
		}
		record.Node, record.IssuedMs, record.Web.Hash = uint64(node), now, hash
		surplus = surplusSessions(r, record, now)
		_, err = resolve(r, record, now)
		return err
	})
	if err == nil && record != nil {
		if err = l.endLogins(ctx, surplus); err == nil {
			err = l.propose(ctx, rpc.RequestID(h), &command.MetaCommand{Op: &command.MetaCommand_Login{Login: record}})
		}
	}
	if err != nil {
		return nil, err
	}
	err = l.replica.Local(func(r storage.Reader) (err error) {
		stored, _ := meta.WebLogin(r, node, hash)
		login, err = resolve(r, stored, l.replica.Clock())
		return err
	})
	return login, err
}

// surplusSessions lists the oldest sessions, or links, that must end for a new one of the same user and node.
func surplusSessions(r storage.Reader, next *command.MetaLogin, now int64) []*command.MetaLogin {
	same := slices.DeleteFunc(liveLogins(r, dc.NodeID(next.Node), now), func(l *command.MetaLogin) bool {
		return l.Web == nil || l.Web.Link != next.Web.Link || policyName(l) != policyName(next)
	})
	slices.SortFunc(same, func(a, b *command.MetaLogin) int { return cmp.Compare(a.Id, b.Id) })
	return same[:max(0, len(same)+1-dc.MaxWebSessions)]
}

// policyName is the user of a record as the policy would name it: by its uid if it has no name.
func policyName(l *command.MetaLogin) string {
	return cmp.Or(l.User, strconv.FormatUint(uint64(l.LocalUid), 10))
}
