package auth

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// repairMembers gives users the gids of their groups again, in a cluster that release 0.15 has restored. That restore
// dropped the index from users to gids. It returns when the index is whole or the leadership has ended.
func (s *Service) repairMembers(ctx context.Context, l *leader) {
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: 10 * time.Second}
	for after := ""; ; {
		group, err := l.repairOneGroup(ctx, after)
		switch {
		case err != nil:
			if !backoff.Wait(ctx) {
				return
			}
		case group == "":
			return
		default:
			s.audit(dc.System(0), "repair the gids of members", "auth/groups/"+group, nil)
			after = group
		}
	}
}

// repairOneGroup repairs the first group after a name that needs it, and returns its name or "". It empties the group
// and fills it again in one command. Release 0.15 applies that too, so the repair does not wait for the format gate.
func (l *leader) repairOneGroup(ctx context.Context, after string) (name string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	select {
	case l.changing <- struct{}{}:
		defer func() { <-l.changing }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	var change *command.MetaChangeAuth
	err := l.replica.View(ctx, func(r storage.Reader) error {
		if g := unindexedGroup(r, after); g != nil {
			auth, emptied := meta.Auth(r), &command.MetaUserGroup{Name: g.Name, Gid: g.Gid}
			name, change = g.Name, &command.MetaChangeAuth{IfVersion: auth.Version, Auth: auth}
			change.PutGroups = []*command.MetaUserGroup{emptied, g}
		}
		return nil
	})
	if err != nil || change == nil {
		return "", err
	}
	return name, l.proposeChange(ctx, l.replica.NewID(), change)
}

// unindexedGroup finds a group with a member who lacks its gid.
func unindexedGroup(r storage.Reader, after string) *command.MetaUserGroup {
	gids := map[string][]uint32{}
	for g := range meta.UserGroups(r, after) {
		if g.Gid == 0 {
			continue
		}
		for _, user := range g.Members {
			if _, read := gids[user]; !read {
				gids[user] = meta.GroupGIDs(r, user)
			}
			if _, has := slices.BinarySearch(gids[user], g.Gid); !has {
				return g
			}
		}
	}
	return nil
}
