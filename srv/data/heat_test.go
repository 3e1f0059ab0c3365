package data_test

import (
	"fmt"
	"testing"
	"time"

	"missingos/srv/dc/file"
)

// work makes a directory below top each second, and calls in it 40 times. It tells how many of those have left top's slot.
func (x tree) work(top string, d time.Duration) (left int) {
	slot := x.ino(top).Slot()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		dir := fmt.Sprint(top, "/", time.Now().Unix())
		x.run("mkdir " + dir)
		ino := x.ino(dir)
		if ino.Slot() != slot {
			left++
		}
		x.call(ino, 40)
	}
	return left
}

// call asks what no lease answers.
func (x tree) call(ino file.Ino, times int) {
	for range times {
		_, err := x.d.Stat(x.ctx(), ino, 1)
		x.must(err)
	}
}

func TestAHotTreeIsSpreadAsItGrows(t *testing.T) {
	for name, old := range map[string]bool{"in a slot of its own": false, "made before the files were spread": true} {
		t.Run(name, func(t *testing.T) {
			planned(t, func(x tree) {
				if !old {
					x.must(x.d.Spread(x.ctx(), groups, file.SpreadTop))
				}
				x.run("mkdir a", "mkdir a/b")
				x.must(x.d.Spread(x.ctx(), groups, file.SpreadTop))
				if left := x.work("a/b", 40*time.Second); left > 0 {
					t.Errorf("%d directories have left in a burst", left)
				}
				x.work("a/b", 40*time.Second)
				if left := x.work("a/b", 2*time.Minute); left < 110 {
					t.Errorf("%d of 120 directories have left the hot slot", left)
				}
				time.Sleep(time.Hour)
				if left := x.work("a/b", 10*time.Second); left > 0 {
					t.Errorf("%d directories have left an hour later", left)
				}
				used := map[int]int{}
				for _, e := range x.list(x.ino("a/b")) {
					used[x.d.GroupOf(e.Attr.Ino.Slot())]++
				}
				if len(used) != groups {
					t.Errorf("directories by group: %v", used)
				}
				x.rest()
			})
		})
	}
}

func TestAHotSlotLosesFewOfManyDirectoriesAndNoneThatAreToStay(t *testing.T) {
	for dirs, want := range map[string]int{file.SpreadTop: 10, file.SpreadNone: 0} {
		planned(t, func(x tree) {
			x.run("mkdir a", "mkdir a/b")
			x.must(x.d.Spread(x.ctx(), groups, dirs))
			top := x.ino("a/b")
			for range 90 {
				x.call(top, 20) // 300 in a window
				time.Sleep(time.Second)
			}
			left := 0
			for i := range 100 {
				if x.run(fmt.Sprint("mkdir a/b/", i)); x.ino(fmt.Sprint("a/b/", i)).Slot() != top.Slot() {
					left++
				}
			}
			if left > want || want > 0 && left == 0 {
				t.Errorf("--dirs %s: %d of 100 directories have left, want up to %d", dirs, left, want)
			}
		})
	}
}
