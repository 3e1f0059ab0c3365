package authfs

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/strict"
)

const loginUsage = `# dcctl login and dcctl logout use this file. Write one request, and read the answer:
#   statement USER [for=8h] [only=PATH[:ro]]...   answers the line to be signed
#   that line, and its signature by "ssh-keygen -Y sign -n dc-login"   logs in, and answers the session
#   oidc     begins a login at the provider, and answers where to go and a device code
#   oidc DEVICE-CODE [user=USER] [for=8h] [only=PATH[:ro]]...   answers the session once the user has agreed there
#   web      answers a link that signs you in on the web page
#   logout
`

func (t *tree) loginFile() synth.File {
	return synth.Clone("auth/login", synth.CloneSpec{
		Usage: loginUsage, Max: dc.MaxCtlBytes, AsOpener: true, Screen: screenLogin,
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			answer, err := t.answerLogin(ctx, request)
			if err != nil {
				answer = nil
			}
			return synth.Bytes(answer), dc.Wrap(err, "login", "")
		},
	})
}

// localUID is the uid that the kernel has named for p.
func localUID(p dc.Principal) uint32 {
	if p.Via != nil && p.Via.Unchecked {
		return 0
	}
	return p.UID
}

func (t *tree) answerLogin(ctx context.Context, request []byte) ([]byte, error) {
	p := caller(ctx)
	if p.Job != "" {
		return nil, dc.Errorf(dc.Denied, "", "", "a task acts for its job, and cannot log in or out")
	}
	if t.Settle != nil { // a new login ends the old one too
		settling, cancel := context.WithTimeout(ctx, dc.OpTimeout/2)
		resume := t.Settle(settling)
		cancel()
		defer resume()
	}
	if bytes.HasPrefix(request, []byte("{")) {
		return t.login(ctx, localUID(p), request)
	}
	words, err := strict.Words(request)
	switch {
	case err != nil:
		return nil, err
	case len(words) == 1 && words[0] == "logout":
		if err := t.Service.Logout(ctx, localUID(p)); err != nil {
			return nil, err
		}
		return nil, t.Cache.Refresh(ctx)
	case len(words) == 1 && words[0] == "web":
		if err := t.Cache.Authorize(p, dc.VerbUse, "auth"); err != nil {
			return nil, err
		}
		link, err := t.WebLink(ctx)
		return jsonLine(link), err
	case len(words) == 1 && words[0] == "oidc":
		flow, err := t.DeviceFlows.BeginDeviceFlow(ctx, localUID(p))
		return jsonLine(flow), err
	case len(words) >= 2 && words[0] == "oidc":
		return t.pollDeviceFlow(ctx, account.DevicePoll{DeviceCode: words[1], LocalUID: localUID(p)}, words[2:])
	case len(words) >= 2 && words[0] == "statement":
		return t.statement(localUID(p), words[1], words[2:])
	}
	return nil, notALogin()
}

func notALogin() error {
	return dc.Errorf(dc.Invalid, "", "", "expected `statement USER`, a signed statement, `oidc`, `web` or `logout`")
}

// screenLogin looks only at the first word, since a signed statement is followed by its signature.
func screenLogin(_ context.Context, lines []byte) error {
	words, err := strict.Words(lines)
	if bytes.HasPrefix(lines, []byte("{")) || err != nil || len(words) == 0 ||
		slices.Contains([]string{"logout", "web", "oidc", "statement"}, words[0]) {
		return nil
	}
	return dc.Wrap(notALogin(), "login", "")
}

func (t *tree) statement(uid uint32, user string, options []string) (_ []byte, err error) {
	if err := policy.CheckName(user); err != nil {
		return nil, err
	}
	s := account.Statement{
		Cluster: t.Cluster, Node: t.Node, LocalUID: uid, User: user, Issued: t.Now().UTC().Truncate(time.Millisecond),
	}
	life, only, err := t.loginOptions(options)
	if err != nil {
		return nil, err
	}
	s.Expires, s.Only = s.Issued.Add(life), only
	_, err = account.ParseStatement(s.Encode())
	return s.Encode(), err
}

func (t *tree) loginOptions(options []string) (life time.Duration, only []string, err error) {
	life = account.DefaultLogin
	for _, option := range options {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "for":
			life, err = account.ParseLife(value)
		case "only":
			_, err = account.ParseGrant(value, t.Trees())
			only = append(only, value)
		default:
			err = dc.Errorf(dc.Invalid, "", "", "expected for=TIME or only=PATH, not %.80q", option)
		}
		if err != nil {
			return 0, nil, err
		}
	}
	return life, only, nil
}

func (t *tree) pollDeviceFlow(ctx context.Context, poll account.DevicePoll, options []string) (_ []byte, err error) {
	options = slices.DeleteFunc(options, func(option string) bool {
		user, ok := strings.CutPrefix(option, "user=")
		if ok {
			poll.User = user
		}
		return ok
	})
	if poll.Life, poll.Only, err = t.loginOptions(options); err != nil {
		return nil, err
	}
	answer, err := t.DeviceFlows.PollDeviceFlow(ctx, poll)
	if err == nil && answer.Session != nil {
		answer.Session.Node, err = t.NodeName, t.Cache.Refresh(ctx)
	}
	return jsonLine(answer), err
}

func (t *tree) login(ctx context.Context, uid uint32, request []byte) ([]byte, error) {
	end := bytes.IndexByte(request, '\n') + 1
	s, err := account.ParseStatement(request[:end])
	if err != nil {
		return nil, err
	}
	if s.LocalUID != uid {
		return nil, dc.Errorf(dc.Denied, "", "", "the statement is for local uid %d, not for uid %d", s.LocalUID, uid)
	}
	if err := t.Service.Login(ctx, request[:end], request[end:]); err != nil {
		return nil, err
	}
	expires := s.End(account.CertificateOf(request[end:])).UTC().Truncate(time.Second)
	session := account.Session{User: s.User, Node: t.NodeName, LocalUID: uid, Expires: expires, Only: s.Only}
	return jsonLine(session), t.Cache.Refresh(ctx)
}
