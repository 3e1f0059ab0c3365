package data

import (
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// configure changes a directory's own settings. Those of the tree below it are found by climbing.
func (o *operation) configure(c *command.DataConfigure) (*command.DataResult, error) {
	const op = "configure"
	dir, err := liveDir(o.tx, op, file.Ino(c.Ino))
	if err != nil {
		return nil, err
	}
	if err := needOwner(op, dir, o.who); err != nil {
		return nil, err
	}
	if err := o.mayChangeQuota(dir, c.Settings); err != nil {
		return nil, err
	}
	quotas := QuotasOf(dir)
	dir.Settings = changedSettings(dir.Settings, c.Settings)
	if err := o.updateTrash(dir); err != nil {
		return nil, err
	}
	o.listSchedule(dir, c.Settings)
	o.configureLayout(dir, c.Settings)
	o.configureQuota(dir, c.Settings, quotas)
	dir.Ctime = o.now
	o.put(dir)
	return answer(dir), nil
}

// changedSettings applies a change to a directory's settings. It returns nil if none is left.
func changedSettings(old, change *command.DataSettings) *command.DataSettings {
	s := &command.DataSettings{}
	proto.Merge(s, old)
	proto.Merge(s, change)
	s.Replicas, s.QuotaBytes, s.QuotaFiles = max(s.Replicas, 0), max(s.QuotaBytes, 0), max(s.QuotaFiles, 0)
	s.SnapshotEveryNs, s.SnapshotKeep = max(s.SnapshotEveryNs, 0), max(s.SnapshotKeep, 0)
	s.Coding = max(s.Coding, 0)
	if s.Replicas == 0 {
		s.ReplicasUid = 0
	}
	if proto.Size(s) == 0 {
		return nil
	}
	return s
}

// StoredSettings converts settings to their stored form, which is nil if none is set.
func StoredSettings(s file.Settings) *command.DataSettings {
	if s == (file.Settings{}) {
		return nil
	}
	return &command.DataSettings{
		Writeback: s.Writeback.Optional(), Compress: s.Compress.Optional(), Replicas: s.Replicas,
		TrashNs: int64(s.Trash), QuotaBytes: s.QuotaBytes, QuotaFiles: s.QuotaFiles,
		SnapshotEveryNs: int64(s.SnapshotEvery), SnapshotKeep: s.SnapshotKeep, Coding: int64(s.Coding),
	}
}

// SettingsOf returns a directory's own settings.
func SettingsOf(in *command.DataInode) file.Settings {
	m := in.GetSettings()
	if m == nil {
		return file.Settings{}
	}
	return file.Settings{
		Writeback: file.SwitchOf(m.Writeback), Compress: file.SwitchOf(m.Compress), Replicas: m.Replicas,
		Trash: time.Duration(m.TrashNs), QuotaBytes: m.QuotaBytes, QuotaFiles: m.QuotaFiles,
		SnapshotEvery: time.Duration(m.SnapshotEveryNs), SnapshotKeep: m.SnapshotKeep, Coding: file.Coding(m.Coding),
	}
}
