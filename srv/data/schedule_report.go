package data

import (
	"context"
	"fmt"
	"path"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/unattended"
)

// reportTurn records the outcome of a schedule's turn. The alert's subject is the inode, because everybody sees that.
func (s *Service) reportTurn(ctx context.Context, dir file.Ino, err error) {
	if err != nil {
		err = s.withPath(ctx, dir, err)
	}
	subject := unattended.Subject{Name: fmt.Sprint("inode:", uint64(dir))}
	unattended.Snapshots.ReportOn(ctx, s.cfg.Log, subject, "keep to the directory's schedule of snapshots", err)
}

// withPath adds a directory's path to an error. Its owner may read the result if they can find the directory.
func (s *Service) withPath(ctx context.Context, dir file.Ino, err error) error {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	name := s.snapshots().Path(asSystem(ctx), dir)
	a, unknown := s.statAsSystem(ctx, dir)
	if unknown != nil || name == "" && dir != file.Root {
		return err
	}
	owned := &unattended.Owned{Path: path.Join("data", name)}
	owned.Err = dc.Wrap(err, "", "/dc/"+owned.Path)
	if s.snapshots().Path(dc.WithPrincipal(ctx, dc.Principal{UID: a.UID, GID: a.GID}), dir) == name {
		owned.UID = a.UID
	}
	return owned
}
