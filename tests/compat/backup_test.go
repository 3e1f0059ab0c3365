package compat

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/node"
	"missingos/srv/restore"
)

func TestABackupOfAReleaseRestoresWhole(t *testing.T) {
	eachBackup(t, func(t *testing.T, release string) {
		m := unpackBackup(t, release)
		made := m.restore(restore.Run)
		m.startToday("", max(0, time.Until(made.Add(time.Minute))))
		compare(t, release, "restored", m.run(release, "restored"))
	})
}

func eachBackup(t *testing.T, test func(t *testing.T, release string)) {
	eachRecording(t, []string{"*/" + backupFile, "*/" + clusterDir + "/" + backupFile}, test)
}

func unpackBackup(t *testing.T, release string) *machine {
	m := newMachine(t)
	m.name = "restored"
	command(t, "tar", "-xzf", filepath.Join(release, backupFile), "-C", m.scratch)
	return m
}

// restore does what `dcd restore` does, even if this machine's clock is before the backup's time, which it returns.
func (m *machine) restore(
	run func(context.Context, *backup.Backup, restore.Target, uint64, *atomic.Int64) (restore.Result, error),
) time.Time {
	t, ctx := m.t, m.t.Context()
	identities, err := backup.ReadIdentities(m.scratch + "/key.txt")
	must(t, err)
	destination, err := store.Open(m.scratch+"/backup", os.Getenv)
	must(t, err)
	backups, err := backup.Open(ctx, destination, identities)
	must(t, err)
	b, err := backups.Backup(ctx, "")
	must(t, err)
	must(t, restore.Check(b, node.Version, b.Time))
	dir, err := node.Setup{Dir: m.dir, Name: m.name, Listen: "127.0.0.1:0"}.BeginRestore()
	must(t, err)
	defer func() { must(t, dir.Close()) }()
	_, err = run(ctx, b, dir, 1, new(atomic.Int64))
	must(t, err)
	_, err = dir.Finish(ctx)
	must(t, err)
	return b.Time
}
