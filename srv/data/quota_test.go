package data_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

// quotaAgrees waits until the quota of a directory is counted, and compares it with a scan.
func (x tree) quotaAgrees(dir file.Ino) error {
	time.Sleep(time.Minute)
	u, err := x.d.QuotaUsage(x.ctx(), dir, dir, file.QuotaUsage{})
	if err != nil {
		return err
	}
	want, err := x.d.Tally(dir, false).Run(x.ctx())
	if u.Sum.Add(file.Tally{Files: 1, Dirs: 1}); err == nil && (u.Sum != want || u.Counting || u.Removing) {
		err = fmt.Errorf("%s counts %+v, and a scan %+v", dir, u, want)
	}
	return err
}

func (x tree) limit(name string) error {
	a, err := x.find(name)
	if err != nil {
		return err
	}
	return x.d.Configure(x.ctx(), a.Ino, file.Settings{QuotaFiles: 1000})
}

func TestQuotasStayExactWhileLeadersChangeAndSlotsMove(t *testing.T) {
	ops := strings.Fields("mkdir mkdir create create link link rename rename exchange unlink append append")
	for range rounds(1) {
		synctest.Test(t, func(t *testing.T) {
			var w weather
			c := datatest.New(t, 3, datatest.Groups(groups), datatest.Through(w.between))
			x := treeOf(t, c, 2)
			apart(x)
			x.must(x.limit("."))
			stop := w.start(treeOf(t, c, 3))
			defer stop()
			for step := range 100 {
				names := x.dump()
				if step%5 == 0 {
					_ = x.limit(anyName(names))
				}
				_ = x.do(fmt.Sprint(ops[rand.N(len(ops))], " ", anyName(names), " ", anyName(names)))
			}
			stop()
			x.rest()
			for _, line := range append(x.dump(), ".") {
				if a, _ := x.find(strings.Fields(line)[0]); a.Ino == file.Root || a.Quotas.Has(a.Ino) {
					x.must(x.quotaAgrees(a.Ino))
				}
			}
		})
	}
}

func TestQuotasSurviveACrashAtEveryStep(t *testing.T) {
	changes := []string{"quota", "move", "rename 2 1/new", "link 2/f 1/new", "exchange 1/g 2", "unlink 1/g"}
	for _, change := range changes {
		t.Run(change, func(t *testing.T) {
			atEveryStep(t, func(x tree) {
				if apart(x); change != "quota" {
					x.must(x.limit("1"))
				}
			}, func(x tree) (err error) {
				dir := x.ino("1")
				switch change {
				case "quota":
					err = x.limit("1")
				case "move":
					err = x.d.Move(x.ctx(), int(dir.Slot()), 2)
				default:
					err = x.do(change)
				}
				if err != nil {
					return err
				}
				return x.quotaAgrees(dir)
			})
		})
	}
}

func TestQuotaNeverTakesASilentGroupForEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
		apart(x)
		x.must(x.limit("."))
		x.must(x.quotaAgrees(file.Root))
		last, err := x.d.QuotaUsage(x.ctx(), file.Root, file.Root, file.QuotaUsage{})
		x.must(err)
		x.c.Groups[1].Resign()
		defer x.c.Groups[1].Lead()
		if u, err := x.d.QuotaUsage(x.ctx(), file.Root, file.Root, last); err != nil || u.Sum != last.Sum || !u.Silent {
			t.Errorf("got %+v, %v; want the sums of %+v", u, err, last)
		}
		if u, err := x.d.QuotaUsage(x.ctx(), file.Root, file.Root, file.QuotaUsage{}); err == nil {
			t.Errorf("without earlier figures it counts %+v", u)
		}
	})
}
