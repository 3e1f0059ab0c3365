package script

import (
	"testing"
	"time"
)

func TestOperationsGuideOnHealthAndUsage(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	t.Parallel()
	c := up(t, 40*time.Second)
	followGuide(t, c, "../../docs/monitoring.md#Find out what is wrong")
	followGuide(t, c, "../../docs/monitoring.md#See who fills the drives")
}
