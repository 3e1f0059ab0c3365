package data

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Configure changes the settings of a directory tree.
func (s *Service) Configure(ctx context.Context, q *dcpb.DataConfigureRequest) (*dcpb.DataAttrReply, error) {
	change := q.Settings.Settings()
	if err := change.Check(); err != nil {
		return nil, err
	}
	if change.Trash > 0 {
		if err := s.announceTrash(ctx, q.Header); err != nil {
			return nil, err
		}
	}
	c := &command.DataConfigure{Ino: q.Ino, Settings: data.StoredSettings(change)}
	op := &command.DataCommand_Configure{Configure: c}
	out, err := s.change(ctx, "configure", q.Header, q.Now, &command.DataCommand{Op: op})
	if err == nil && data.ChangesLayout(c.Settings) {
		s.awaitLayouts(ctx, dc.GroupID(q.Header.GetGroup()))
	}
	return out, err
}

// checkConfigure requires the right to write all that the settings hold for.
func (s *Service) checkConfigure(ctx context.Context, c *guard.Call, q *dcpb.DataConfigureRequest) error {
	return s.allow(ctx, c, useOfName(q.Ino, nil, file.MayWrite, true))
}
