package script

import (
	"path/filepath"
	"testing"
	"time"
)

func TestOperationsGuideOnDisksAndRollback(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	t.Parallel()
	c := up(t, 10*time.Second)
	followGuide(t, c, "../../docs/maintenance.md#Use several drives", "DISK="+filepath.Join(c.Dir, "disk1"))
	followGuide(t, c, "../../docs/backups.md#Roll a directory back")
}
