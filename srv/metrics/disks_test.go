package metrics

import (
	"strings"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/storage/block"
)

func TestAlertsOfTheLimitsOfAStore(t *testing.T) {
	for _, c := range []struct {
		usedMiB, freeMiB, limitMiB int64
		freeInodes                 uint64
		want                       string
	}{
		{50, 50, 100, 50, ""},
		{90, 10, 100, 50, "store-filling n1"},
		{97, 3, 100, 50, "store-full n1"},
		{97, 0, 0, 50, "store-full n1"},
		{50, 50, 0, 10, "inodes-filling n1:/d"},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := block.DiskStatus{Dir: "/d", State: block.DiskOK, Inodes: 100, FreeInodes: c.freeInodes}
			d.Bytes, d.Free, d.LimitBytes = c.usedMiB*dc.MiB, c.freeMiB*dc.MiB, c.limitMiB*dc.MiB
			s, _ := newService(t, Settings{}, func(cfg *Config) {
				cfg.Disks = func() []block.DiskStatus { return []block.DiskStatus{d} }
			})
			if got := strings.Join(alertNames(t, s), ", "); got != c.want {
				t.Errorf("%+v: got %q", c, got)
			}
		})
	}
}
