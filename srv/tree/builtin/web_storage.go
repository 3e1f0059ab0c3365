package builtin

import (
	"context"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// pageStorage implements page.Storage.
type pageStorage struct {
	*client.Jobs
	data  *client.Data
	node  dc.NodeID
	trees map[string]synth.Dir
}

// Space asks as the daemon, because all callers share the answer.
func (s *pageStorage) Space(ctx context.Context) (file.Space, error) {
	return s.data.Space(dc.WithPrincipal(ctx, dc.System(s.node)))
}

// Blocks asks as the daemon, as `dcctl data status` does for any caller.
func (s *pageStorage) Blocks(ctx context.Context) (*dcpb.DataCareReply, error) {
	return s.data.Care(dc.WithPrincipal(ctx, dc.System(s.node)))
}

func (s *pageStorage) MayEnter(ctx context.Context, tree, name string) error {
	dir, err := s.trees[tree].Lookup(ctx, name)
	if err != nil {
		return err
	}
	a, err := dir.Attr(ctx)
	who, _ := dc.PrincipalOf(ctx)
	if err == nil && !who.May(dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode}, dc.MaySearch) {
		return dc.Denied
	}
	return err
}
