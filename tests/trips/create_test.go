package trips

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
)

// Creations that succeed make the mounts defer their commits. The threads of both nodes then race for the same names.
func TestManyCreatorsOfRows(t *testing.T) {
	t.Parallel()
	w := start(t)
	check(t, shell(root, w.there, `mkdir -m 777 $DC/kv/t`))
	mounts := [2]string{w.here + "/kv/t/", w.there + "/kv/t/"}
	create := func(node int, name string, flags int) error {
		f, err := os.OpenFile(mounts[node]+name, os.O_CREATE|os.O_WRONLY|flags, 0o600)
		if err != nil {
			return err
		}
		closed := f.Close()
		_, err = os.Stat(mounts[1-node] + name)
		return errors.Join(err, closed)
	}
	together := func(do func(thread int) error) {
		var all errgroup.Group
		for thread := range 16 {
			all.Go(func() error { return as(user+thread, func() error { return do(thread) }) })
		}
		check(t, all.Wait())
	}
	for round := range 4 {
		for flags, refusal := range map[int]error{os.O_EXCL: os.ErrExist, 0: os.ErrPermission} {
			name := fmt.Sprint(round, "-", flags)
			for i := range 3 {
				together(func(thread int) error { return create(thread%2, fmt.Sprint(name, "-", i, thread), flags) })
			}
			var winners atomic.Int32
			together(func(thread int) error {
				err := create(thread%2, name, flags)
				if errors.Is(err, refusal) {
					return nil
				}
				winners.Add(1)
				return err
			})
			if winners.Load() != 1 {
				t.Errorf("%d users have opened one private row with the flags %#o", winners.Load(), flags)
			}
		}
	}
}
