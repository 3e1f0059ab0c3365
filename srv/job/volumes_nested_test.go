package job_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
)

// fakeTree has directories with names of one letter, which are their inodes. Sources follow them, as through links.
type fakeTree struct {
	mu      sync.Mutex
	parents map[uint64]uint64
	fenced  []dc.Fence
}

func (f *fakeTree) move(name, into byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.parents[uint64(name)] = uint64(into)
}

func (f *fakeTree) locate(_ context.Context, volumes []*work.Volume) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, v := range volumes {
		for dir := f.parents[v.Ino]; dir != 0; dir = f.parents[dir] {
			v.Above = append(v.Above, dir)
		}
	}
	return nil
}

func (f *fakeTree) hasFenced(v *work.Volume) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Contains(f.fenced, v.Revocation())
}

func withTree(t *testing.T, test func(*cluster, *fakeTree)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeTree{parents: map[uint64]uint64{}}
		test(newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Files.Locate = f.locate
			cfg.Files.Resolve = func(ctx context.Context, s work.Source) (*work.Volume, error) {
				v := &work.Volume{Ino: uint64(s.Path[0]), Dir: true, Path: []byte("/dc/data/" + s.Path)}
				return v, f.locate(ctx, []*work.Volume{v})
			}
			cfg.Files.RaiseFences = func(_ context.Context, fences []dc.Fence) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				f.fenced = append(f.fenced, fences...)
				return nil
			}
		}, func(*replica.Kind) {}), f)
	})
}

// hold runs a service with one exclusive volume.
func (c *cluster) hold(name string) *process {
	c.run(ownerOfJobs, name+" type=service volumes=/v=/dc/data/"+name+":exclusive"+small)
	return c.process(name + "/0")
}

func TestAVolumeThatIsMovedIntoAnotherLosesItsHolder(t *testing.T) {
	withTree(t, func(c *cluster, f *fakeTree) {
		inner, outer := c.hold("i"), c.hold("o")
		f.move('i', 'd')
		f.move('d', 'o')
		c.changeLeader()
		c.awaitWhy("i", "holds a directory above it")
		held := &work.Volume{Job: inner.task.Attempt.Job, Fence: inner.task.Fence}
		c.within(time.Minute, "its holder is fenced", func() bool { return f.hasFenced(held) })
		if c.process("i/0") != nil || c.process("o/0") != outer {
			t.Fatal("the task of the outer volume must run, and no other")
		}
		f.move('i', 0)
		c.within(time.Minute, "it runs again", func() bool { return c.process("i/0") != nil })
	})
}

func TestAVolumeKeepsItsHolderUnlessItStaysInAnotherTasks(t *testing.T) {
	withTree(t, func(c *cluster, f *fakeTree) {
		c.run(ownerOfJobs, "both type=service volumes=/a=/dc/data/a:exclusive,/b=/dc/data/b:exclusive"+small)
		both, brief, beside := c.process("both/0"), c.hold("i"), c.hold("j")
		c.hold("f")
		c.stop("f")
		f.move('a', 'b')
		f.move('j', 'f')
		f.move('i', 'b')
		time.Sleep(9500 * time.Millisecond)
		f.move('i', 0)
		for range 10 { // at all phases of the leader's looks
			time.Sleep(41500 * time.Millisecond)
			f.move('i', 'b')
			time.Sleep(9500 * time.Millisecond)
			f.move('i', 0)
		}
		if c.process("both/0") != both || c.process("i/0") != brief || c.process("j/0") != beside {
			t.Error("a task was stopped")
		}
	})
}
