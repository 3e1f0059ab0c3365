package data_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A watching is a watch from node 3.
type watching struct {
	x tree
	file.Watch
}

func (x tree) watch(dir string) watching {
	x.t.Helper()
	x.d, x.who.Node = x.c.Client(3), 3
	w, err := x.d.Watch(x.ctx(), x.ino(dir), false)
	x.must(err)
	x.t.Cleanup(w.Close)
	return watching{x, w}
}

// lines reads for some seconds of a bubble's time.
func (w watching) lines() (all []string) {
	w.x.t.Helper()
	ctx, cancel := context.WithTimeout(w.x.ctx(), 8*time.Second)
	defer cancel()
	for {
		changes, err := w.Next(ctx)
		for _, c := range changes {
			words := fmt.Sprint(c.Op, " ", c.From, " ", c.Path, map[bool]string{true: " moved"}[c.Moved])
			all = append(all, strings.Join(strings.Fields(words), " "))
		}
		if errors.Is(err, io.EOF) {
			return append(all, "end")
		} else if ctx.Err() != nil {
			return all
		}
		w.x.must(err)
	}
}

func (w watching) want(lines ...string) {
	w.x.t.Helper()
	if got := w.lines(); !slices.Equal(got, lines) {
		w.x.t.Errorf("got %q, want %q", got, lines)
	}
}

// runInTurn gives each change a time of its own.
func (x tree) runInTurn(lines ...string) {
	x.t.Helper()
	for _, line := range lines {
		x.run(line)
		time.Sleep(time.Millisecond)
	}
}

// withWatchedTree has top, top/a and top/a/b in different groups, and out beside them.
func withWatchedTree(t *testing.T, test func(tree)) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
		for i, name := range []string{"top", "top/a", "top/a/b", "out"} {
			x.dirIn(i%groups, name)
		}
		test(x)
	})
}

func TestAWatchIsResumedWithoutAGapOrARepeat(t *testing.T) {
	withWatchedTree(t, func(x tree) {
		w := x.watch("top")
		x.runInTurn("create top/a/1", "create top/2", "create top/a/b/3")
		first, err := w.Next(w.x.ctx())
		x.must(err)
		w.Close()
		at := w.Watch.(file.ResumableWatch).Position()
		x.runInTurn("create top/4")
		w.Watch, err = w.x.d.ResumeWatch(w.x.ctx(), x.ino("top"), false, at)
		x.must(err)
		defer w.Close()
		w.want([]string{"create a/1", "create 2", "create a/b/3", "create 4"}[len(first):]...)
	})
}

func TestWatchGivesTheChangesOfAllGroupsInOrder(t *testing.T) {
	withWatchedTree(t, func(x tree) {
		w, inner := x.watch("top"), x.watch("top/a/b")
		x.runInTurn("create top/a/b/f", "create out/o", "rename top/a top/c", "append top/c/b/f", "sticky top",
			"link top/c/b/f out/l", "append out/l", "rename out/o top/o", "exchange top/o top/c/b/f",
			"rename top/c out/c", "create out/c/b/unseen", "exchange top/o out/c", "rename top new",
			"remove-tree new/o", "mkdir new/o")
		w.want("create a/b/f", "rename a c", "write c/b/f", "attrib .", "write c/b/f", "create o moved",
			"exchange o c/b/f", "remove c moved", "create o moved", "remove o", "create o")
		// In a bubble all steps of the removal have one time, so the last may overtake the others.
		pruned := func(line string) bool { return line == "remove f" || line == "remove unseen" }
		want := []string{"create f", "write f", "write f", "create f moved", "create unseen", "remove .", "end"}
		if got := slices.DeleteFunc(inner.lines(), pruned); !slices.Equal(got, want) {
			t.Errorf("inside: got %q, want %q", got, want)
		}
		x.runInTurn("rmdir new/o", "mkdir other", "rename other new")
		w.want("remove o", "remove .", "end")
	})
}

func TestWatchShowsOnlyWhatItsReaderMayList(t *testing.T) {
	withWatchedTree(t, func(x tree) {
		var rules fixedPolicy
		x.c.Service.SetAccess(data.AccessConfig{Auth: &rules, Leaders: x.c.Client(1), Now: time.Now})
		chmod := func(mode uint32) {
			_, err := x.d.SetAttr(x.ctx(), x.ino("top/a"), file.SetAttr{Mode: &mode})
			x.must(err)
			time.Sleep(time.Millisecond)
		}
		narrowed := x
		narrowed.who = onWorker(dc.Grant{Path: "data/top/a/b"})
		w, few := x.by(1001).watch("top"), narrowed.watch("top")
		chmod(0o711)
		x.runInTurn("create top/a/b/secret", "rename top/a/b/secret top/public")
		chmod(0o755)
		x.runInTurn("create top/a/b/f")
		w.want("attrib a", "create public moved", "attrib a", "create a/b/f")
		few.want("create a/b/f")
	})
}

func TestWatchSaysWhenItMayHaveDroppedChanges(t *testing.T) {
	withWatchedTree(t, func(x tree) {
		w := x.watch("top/a/b")
		x.move("top/a/b", 1)
		x.runInTurn("create top/a/b/moved")
		w.want("create moved")
		newLeaders(x.c)
		w.want("dropped", "dropped", "dropped")
		x.c.Groups[2].Resign()
		x.runInTurn("unlink top/a/b/moved")
		w.want("remove moved", "dropped")
		x.c.Groups[2].Lead()
		w.want("dropped")
		time.Sleep(time.Minute)
		x.runInTurn("rmdir top/a/b")
		if got := slices.Compact(w.lines()); !slices.Equal(got, []string{"dropped", "remove .", "end"}) {
			t.Errorf("after a long pause: %q", got)
		}
	})
}

func TestWatchFollowsGroupsThatAreAddedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		off := data.PlannerConfig{Allowed: func() error { return dc.Unsupported }}
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(2), datatest.Planner(off)), 2)
		w := x.watch(".")
		x.must(x.d.Spread(x.ctx(), 2, file.SpreadAll))
		if x.dirIn(1, "a"); !slices.Contains(w.lines(), "dropped") {
			t.Error("nothing says that the new group's first changes may be missing")
		}
		x.runInTurn("create a/f", "mkdir "+file.JobsDir)
		w.want("create a/f")
	})
}
