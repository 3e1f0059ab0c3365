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
	if s.ownerFinds(ctx, a) {
		owned.UID = a.UID
	}
	return owned
}

// ownerFinds tells whether the owner of a directory can list all those above it, whatever groups they are in.
func (s *Service) ownerFinds(ctx context.Context, dir file.Attr) bool {
	for at := dir; at.Ino != file.Root; {
		var err error
		if at, err = s.statAsSystem(ctx, at.Parent); err != nil {
			return false
		}
		if at.UID != dir.UID && (at.ACL || at.Mode&0o055 != 0o055) {
			return false
		}
	}
	return true
}
