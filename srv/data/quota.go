package data

import (
	"context"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Quota tells what the group knows of a directory's quota. It recalls no delegation, since limits are never deferred.
func (s *Service) Quota(ctx context.Context, q *dcpb.DataStatRequest) (out *dcpb.DataQuotaReply, err error) {
	_, err = s.view(ctx, "quota", q.Header, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		dir, share := file.Ino(q.Ino), data.LoadShare(rd)
		out = &dcpb.DataQuotaReply{HasDir: share.Owns(dir), Groups: share.GetGroups()}
		if in, err := data.Inode(rd, dir); err == nil {
			out.LimitBytes, out.LimitFiles = in.Settings.GetQuotaBytes(), in.Settings.GetQuotaFiles()
		}
		for slot, c := range data.QuotaCounts(rd, dir) {
			out.Slots = append(out.Slots, &dcpb.DataQuotaSlot{
				Slot: uint32(slot), Owned: share.Has(slot), Files: c.Files, Dirs: c.Dirs, Bytes: c.Bytes,
				Size: data.ApparentBytes(c), Counting: c.Recounting > 0, Removing: c.Removing > 0,
			})
		}
		return nil
	})
	return out, err
}
