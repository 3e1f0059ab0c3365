package service

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	year         = 365 * 24 * time.Hour
	oldCopyBytes = 4 << 20
)

// oldCopy adds a copy of a node's lines of 100 days ago, and returns a function that tells whether it is still there.
func (r *rig) oldCopy(node string) (exists func() bool) {
	end := time.Now().Add(-100 * 24 * time.Hour).Unix()
	name := path.Join(file.JobsDir, "log", node, fmt.Sprintf("old~%d~%d", end, oldCopyBytes))
	r.data.change(func() { r.data.files[name] = make([]byte, oldCopyBytes) })
	return func() (ok bool) {
		r.data.change(func() { _, ok = r.data.files[name] })
		return ok
	}
}

func (r *rig) storedSettings() (names []string) {
	r.data.change(func() { names = slices.Sorted(maps.Keys(r.data.files)) })
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, storedDir) })
}

// restoreElsewhere starts a node that has only /dc/data of the old one.
func (r *rig) restoreElsewhere() {
	r.stop()
	r.dir = r.t.TempDir()
	r.start()
}

func TestANodeWithAnEmptyDirectoryGetsTheSettingsAndDeletesNothingBefore(t *testing.T) {
	run(t, withData, func(r *rig) {
		r.check(r.Set(r.as(0), Retention, int64(time.Hour)))
		r.check(r.Set(r.as(0), Retention, int64(year)))
		r.check(r.Set(r.as(0), RetentionBytes, 50<<30))
		if names := r.storedSettings(); len(names) != 2 {
			t.Errorf("stored are %q, want one file for each setting", names)
		}
		own, other := r.oldCopy("n1"), r.oldCopy("gone")

		r.data.change(func() { r.data.down = true })
		r.restoreElsewhere()
		time.Sleep(time.Hour)
		r.data.change(func() { r.data.down = false })
		r.log("job", "new", 1)
		r.check(r.Seal(r.as(0))) // before the next attempt to read the settings
		time.Sleep(48 * time.Hour)
		if age, size := r.Setting(Retention), r.Setting(RetentionBytes); age != int64(year) || size != 50<<30 {
			t.Errorf("the retention is %v and %d bytes, want a year and 50 GiB", time.Duration(age), size)
		}
		if !own() || !other() {
			t.Errorf("the old copy of this name exists: %t; that of another node: %t", own(), other())
		}
	})
}

func TestSettingsThatOnlyNodesHaveAreStored(t *testing.T) {
	run(t, withData, func(r *rig) {
		r.data.change(func() { r.data.down = true })
		r.check(r.Set(r.as(0), Retention, int64(year)))
		time.Sleep(5 * storeRetry)
		if problem := r.settingsProblem(); !strings.Contains(problem, "a backup may lack them") {
			t.Errorf("the problem is %q", problem)
		}
		r.stop()
		r.data.change(func() { r.data.down, r.data.files = false, map[string][]byte{} })
		r.start() // as after an upgrade from 0.15
		time.Sleep(time.Second)
		heard := map[string]*dcpb.LogSettings_Value{string(Rate): {Value: 1 << 20, ChangedNs: 5}}
		r.check(r.adopt(&dcpb.LogSettings{Values: heard})) // from a node that has died since
		time.Sleep(2 * storeSpread)

		r.restoreElsewhere()
		time.Sleep(time.Second)
		if age, rate := r.Setting(Retention), r.Setting(Rate); age != int64(year) || rate != 1<<20 {
			t.Errorf("the retention is %v and the rate %d, want a year and 1 MiB", time.Duration(age), rate)
		}
	})
}

func TestOldLinesOfABackupWithoutSettingsStayUntilARetentionIsSet(t *testing.T) {
	prepare := func(r *rig) {
		withData(r)
		r.check(KeepAllLines(r.dir))
	}
	run(t, prepare, func(r *rig) {
		exists := r.oldCopy("n1")
		r.check(r.Set(r.as(0), RetentionBytes, oldCopyBytes/2))
		r.log("job", "new", 1)
		time.Sleep(48 * time.Hour)
		if problem := r.settingsProblem(); !exists() || !strings.Contains(problem, "write retention") {
			t.Errorf("the old copy exists: %t; the problem is %q", exists(), problem)
		}
		r.check(r.Set(r.as(0), Retention, int64(time.Hour)))
		time.Sleep(48 * time.Hour)
		if problem := r.settingsProblem(); exists() || problem != "" {
			t.Errorf("with a retention, the old copy exists: %t; the problem is %q", exists(), problem)
		}
	})
}

func FuzzStoredName(f *testing.F) {
	f.Add("retention~17~0")
	f.Fuzz(func(t *testing.T, text string) {
		if name, v, ok := parseStoredName(text); ok && storedName(name, v) != text {
			t.Errorf("%q was read as %q and %v", text, name, v)
		}
	})
}
