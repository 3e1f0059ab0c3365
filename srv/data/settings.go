package data

import (
	"context"

	"missingos/srv/data/internal/replication"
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
	if err := s.checkCoding(ctx, change.Coding); err != nil {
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

// checkCoding refuses a change of the setting `code` that the cluster cannot follow.
func (s *Service) checkCoding(ctx context.Context, c file.Coding) error {
	if c == 0 {
		return nil
	}
	if err := s.cfg.Formats.Check(dc.Format014); err != nil || c.Code() == 0 {
		return err
	}
	return replication.CheckCode(ctx, s.cfg.Care, c.Code())
}

// checkConfigure requires the right to write all that the settings hold for.
func (s *Service) checkConfigure(ctx context.Context, c *guard.Call, q *dcpb.DataConfigureRequest) error {
	return s.allow(ctx, c, useOfName(q.Ino, nil, file.MayWrite, true))
}
