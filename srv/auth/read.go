package auth

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// Read gives the content of a file of /dc/auth, or the names in a directory. A user's status is an account.User and
// the sessions are a list of account.Session, both as JSON. For a user's directory it only says whether that exists.
func (s *Service) Read(ctx context.Context, req *dcpb.AuthReadRequest) (*dcpb.AuthReadReply, error) {
	l, err := s.leading("read auth")
	if err != nil {
		return nil, err
	}
	p, reply := rpc.Principal(req.Header), &dcpb.AuthReadReply{}
	dir, rest, _ := strings.Cut(req.Path, "/")
	name, file, _ := strings.Cut(rest, "/")
	verb := dc.VerbRead
	if dir == "users" && file == "" && !req.List {
		verb = dc.VerbUse
	}
	err = l.view(ctx, func(r storage.Reader) (err error) {
		if err := authorize(r, p, verb, req.Path); err != nil {
			return err
		}
		switch {
		case req.List:
			reply.Names = list(r, req)
		case req.Path == "policy":
			reply.Text = []byte(meta.Auth(r).Policy)
		case req.Path == "authorities":
			reply.Text = []byte(meta.Auth(r).Authorities)
		case req.Path == "names.json":
			reply.Text, err = readNames(r, p)
		case req.Path == "sessions":
			all := authorize(r, p, dc.VerbAdmin, req.Path) == nil
			reply.Text, err = json.Marshal(sessions(r, l.replica.Clock(), all, policy.Subject(p)))
		case dir == "groups":
			g, ok := meta.UserGroup(r, rest)
			if !ok && rest != policy.AdminGroup {
				return errNoGroup(rest)
			}
			reply.Text = []byte(lines(g.Members))
		case dir == "users":
			return readUser(r, name, file, reply)
		case dir+"/" == account.ProtocolsDir:
			reply.Text, err = readProtocol(r, p, name, file)
		default:
			return dc.Errorf(dc.NotFound, "", "", "there is no such file")
		}
		return err
	})
	return reply, err
}

func list(r storage.Reader, req *dcpb.AuthReadRequest) (names []string) {
	limit := int(req.Limit)
	if limit == 0 || limit > dc.MaxScanPage {
		limit = dc.MaxScanPage
	}
	switch req.Path {
	case "users":
		for u := range meta.Users(r, req.After) {
			if names = append(names, u.Name); len(names) == limit {
				break
			}
		}
	case "groups":
		if req.After < policy.AdminGroup {
			names = append(names, policy.AdminGroup)
		}
		for g := range meta.UserGroups(r, req.After) {
			names = append(names, g.Name)
		}
		slices.Sort(names)
		names = slices.Compact(names)
	}
	return names[:min(len(names), limit)]
}

func readUser(r storage.Reader, name, file string, reply *dcpb.AuthReadReply) (err error) {
	u, ok := meta.User(r, name)
	if !ok {
		return errNoUser(name)
	}
	reply.Uid = u.GetUid()
	switch file {
	case "keys":
		reply.Text = u.Keys
	case "status":
		reply.Text, err = json.Marshal(describeUser(r, u))
	}
	return err
}

func describeUser(r storage.Reader, u *command.MetaUser) account.User {
	keys, _ := account.ParseKeys(u.Keys) // they were validated when they were stored
	user := account.User{
		Name: u.Name, UID: u.GetUid(), GID: gidOf(u), GIDs: u.Gids, Keys: len(keys), Disabled: u.Disabled,
		MaxPriority: u.MaxPriority, ID: u.Id, Issuer: u.Identity.GetIssuer(), Subject: u.Identity.GetSubject(),
		GroupGIDs: meta.GroupGIDs(r, u.Name), Shared: u.Shared,
	}
	for g := range meta.UserGroups(r, "") {
		if slices.Contains(g.Members, u.Name) {
			user.Groups = append(user.Groups, g.Name)
		}
	}
	return user
}
