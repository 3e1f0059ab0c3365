package data

import (
	"context"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage/command"
)

// Configure changes the settings of a directory tree.
func (s *Service) Configure(ctx context.Context, q *dcpb.DataConfigureRequest) (*dcpb.DataAttrReply, error) {
	c := &command.DataConfigure{Ino: q.Ino}
	if q.Settings != nil {
		c.Settings = &command.DataSettings{Writeback: q.Settings.Writeback}
	}
	op := &command.DataCommand_Configure{Configure: c}
	return s.change(ctx, "configure", q.Header, q.Now, &command.DataCommand{Op: op})
}

// checkConfigure requires the right to write all that the settings hold for.
func (s *Service) checkConfigure(ctx context.Context, c *guard.Call, q *dcpb.DataConfigureRequest) error {
	return s.allow(ctx, c, useOfName(q.Ino, nil, file.MayWrite, true))
}

func settingsOf(in *command.DataInode) *dcpb.DataSettings {
	if in.Settings == nil {
		return nil
	}
	return &dcpb.DataSettings{Writeback: in.Settings.Writeback}
}
