package restore

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"missingos/srv/backup"
	"missingos/srv/dc"
)

func TestCheck(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		version string
		group   dc.GroupID
		made    time.Time
		want    string
	}{
		{"0.12.0", dc.MetaGroup, now.Add(time.Minute), ""},
		{"0.11.0", dc.MetaGroup, now.AddDate(-1, 0, 0), ""},
		{"0.13.0", dc.MetaGroup, now, "made by version 0.13.0"},
		{"0.12.0", dc.MetaGroup + 1, now, "the group meta"},
		{"0.12.0", dc.MetaGroup, now.Add(time.Hour), "set the clock"},
	} {
		b := &backup.Backup{Manifest: &backup.Manifest{}}
		b.Version, b.Groups = c.version, []backup.Group{{ID: c.group, Clock: c.made.UnixMilli()}}
		err := Check(b, "0.12.0", now)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
