package compat

import (
	"testing"
	"time"

	"missingos/srv/restore"
)

// The blocks come back after the node has started. Then directories, tables and topics are removed and restored singly.
func TestABackupOfAReleaseRestoresInParts(t *testing.T) {
	eachBackup(t, func(t *testing.T, release string) {
		m := unpackBackup(t, release)
		made := m.restore(restore.RunRows)
		m.startToday("", max(0, time.Until(made.Add(time.Minute))))
		m.run(release, "parts")
		compare(t, release, "restored", m.run(release, "restored"))
	})
}
