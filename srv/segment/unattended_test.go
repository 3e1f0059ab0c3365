package segment

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/unattended"
	"missingos/srv/internal/unattendedtest"
)

func TestCopiesThatKeepFailingAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memory{files: map[string][]byte{}, failFrom: 1}
		n := start(t, m, "n2", Retention{})
		n.seal("a", []byte("lines"))
		time.Sleep(3 * lastRetry)
		unattendedtest.WantAlert(t, n.cfg.Log, unattended.Archive, "copy its log files to /dc/data")
		m.mu.Lock()
		m.failFrom = 0
		m.mu.Unlock()
		time.Sleep(2 * lastRetry)
		unattendedtest.WantNone(t, n.cfg.Log)
		n.wantCopies("a")
	})
}
