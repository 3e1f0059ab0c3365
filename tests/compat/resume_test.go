package compat

import (
	"testing"
	"time"

	"missingos/srv/restore"
)

func TestTheJobsInABackupOfAReleaseResume(t *testing.T) {
	// The recordings of several nodes have no live jobs.
	eachRecording(t, []string{"*/" + backupFile}, func(t *testing.T, release string) {
		m := unpackBackup(t, release)
		made := m.restore(restore.Run)
		m.startToday("", max(0, time.Until(made.Add(time.Minute))))
		t.Log(m.run("testdata", "resume"))
	})
}
