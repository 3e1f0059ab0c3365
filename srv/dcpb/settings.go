package dcpb

import (
	"time"

	"missingos/srv/dc/file"
)

// NewDataSettings converts settings to their message, which is nil if none is set.
func NewDataSettings(s file.Settings) *DataSettings {
	if s == (file.Settings{}) {
		return nil
	}
	return &DataSettings{
		Writeback: s.Writeback.Optional(), Compress: s.Compress.Optional(), Replicas: s.Replicas,
		TrashNs: int64(s.Trash), QuotaBytes: s.QuotaBytes, QuotaFiles: s.QuotaFiles,
		SnapshotEveryNs: int64(s.SnapshotEvery), SnapshotKeep: s.SnapshotKeep, Coding: int64(s.Coding),
	}
}

// Settings is the reverse of [NewDataSettings].
func (m *DataSettings) Settings() file.Settings {
	if m == nil {
		return file.Settings{}
	}
	return file.Settings{
		Writeback: file.SwitchOf(m.Writeback), Compress: file.SwitchOf(m.Compress), Replicas: m.Replicas,
		Trash: time.Duration(m.TrashNs), QuotaBytes: m.QuotaBytes, QuotaFiles: m.QuotaFiles,
		SnapshotEvery: time.Duration(m.SnapshotEveryNs), SnapshotKeep: m.SnapshotKeep, Coding: file.Coding(m.Coding),
	}
}

// Few returns how many of the blocks have too few copies, if those with the default layout should have wanted.
func (c *DataCopies) Few(wanted uint64) uint64 {
	if uint64(c.Copies) < wanted {
		return c.Blocks - c.Custom + c.CustomFew
	}
	return c.CustomFew
}
