package auth

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/strict"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

// maxAuditedText is how much of what was written goes into the audit log.
const maxAuditedText = 400

// Change validates and stores a write to a file of /dc/auth, a mkdir or a removal.
func (s *Service) Change(ctx context.Context, req *dcpb.AuthChangeRequest) (*dcpb.AuthDone, error) {
	l, err := s.leading("change auth")
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	err = s.change(ctx, l, req)
	who, path := rpc.Principal(req.Header), "auth/"+req.Path
	switch {
	case errors.Is(err, dc.Denied) || errors.Is(err, dc.NotLeader):
		s.audit(who, describe(req), path, err)
	case err != nil || !req.DryRun:
		s.cfg.Audit(dc.AuditEvent{
			Who: who, Act: describe(req), Path: path, Result: dc.AuditResult(err), Admitted: true,
		})
	}
	return &dcpb.AuthDone{}, err
}

func (s *Service) change(ctx context.Context, l *leader, req *dcpb.AuthChangeRequest) error {
	select {
	case l.changing <- struct{}{}:
		defer func() { <-l.changing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	p, id := rpc.Principal(req.Header), rpc.RequestID(req.Header)
	var st *state
	var void []*command.MetaLogin
	var makers []uint32
	err := l.view(ctx, func(r storage.Reader) (err error) {
		if err := authorizeChange(r, p, req.Path); err != nil {
			return err
		}
		st = loadState(r)
		if !req.DryRun {
			void = voidLogins(r, req.Path, l.replica.Clock())
			makers, err = st.tokenMakers(r, l.replica.Clock())
		}
		return err
	})
	if err != nil {
		return err
	}
	if st.format013 = s.cfg.Formats.Check(dc.Format013); st.format013 == nil {
		st.trackWithdrawals(l.replica.Clock())
	}
	st.format015, st.format016 = s.cfg.Formats.Check(dc.Format015), s.cfg.Formats.Check(dc.Format016)
	providerBefore := providerOf(st.auth)
	if strings.HasPrefix(req.Path, account.ProtocolsDir) {
		err = s.changeProtocol(ctx, l, st, req)
	} else {
		err = st.apply(req, p, s.cfg.Trees())
	}
	if now := providerOf(st.auth); err == nil && now != providerBefore {
		err = s.checkProviderOptions(ctx, l, p, now)
	}
	if err == nil {
		if err = st.checkLockout(); err == nil {
			err = st.compile(l.replica.Clock())
		}
	}
	switch {
	case req.DryRun:
		return err
	case (req.Make || req.Remove) && (errors.Is(err, dc.Exists) || errors.Is(err, dc.NotFound)):
		// An earlier attempt of this request may be the cause. A command that cannot succeed then gets its result.
		again := l.proposeChange(ctx, id, &command.MetaChangeAuth{IfVersion: math.MaxUint64})
		if !errors.Is(again, dc.Conflict) {
			return again
		}
		return err
	case err != nil:
		return err
	}
	if st.format013 == nil && s.cfg.Formats.Check(dc.Format014) == nil {
		if err = st.revokeTokens(makers); err == nil && !req.Force {
			err = s.checkDependents(ctx, st)
		}
		if err != nil {
			return err
		}
	}
	// Logins that a disabled user or a removed key has left behind must not come back with the user or the key.
	if err := l.endLogins(ctx, void); err != nil {
		return err
	}
	return l.proposeChange(ctx, id, st.change)
}

func (l *leader) proposeChange(ctx context.Context, id dc.RequestID, c *command.MetaChangeAuth) error {
	return l.propose(ctx, id, &command.MetaCommand{Op: &command.MetaCommand_ChangeAuth{ChangeAuth: c}})
}

// describe names a change for the audit log. Keys are left out, because people write private ones by mistake.
func describe(req *dcpb.AuthChangeRequest) string {
	act, words := "write", strict.Fields(string(req.Text))
	switch {
	case req.Make:
		return "create"
	case req.Remove && req.Force:
		return "remove force"
	case req.Remove:
		return "remove"
	case strings.HasPrefix(req.Path, account.ProtocolsDir) && len(words) > 0 && words[0] == "key":
		if len(words) > 1 && policy.CheckName(words[1]) == nil {
			return "key " + words[1]
		}
		return "key"
	case req.Path == "ctl" || strings.HasSuffix(req.Path, "/ctl") && !strings.HasPrefix(req.Path, "groups/"):
		return fmt.Sprintf("%.*s", maxAuditedText, strings.Join(words, " "))
	case req.Append:
		act = "append"
	}
	if req.Path == "policy" || strings.HasPrefix(req.Path, "groups/") {
		return fmt.Sprintf("%s %.*q", act, maxAuditedText, req.Text)
	}
	return act
}
