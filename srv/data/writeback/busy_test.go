package writeback_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A call that needs many inodes recalls one after the other, while their writer takes the earlier ones back.
func TestABusyWriterStarvesNoCallThatNeedsManyOfItsInodes(t *testing.T) {
	const dirs = 24
	for name, tt := range map[string]struct {
		nested bool
		call   func(ctx context.Context, x *tree, dirs []file.Ino) error
	}{
		"a check of a deep path": {true, func(ctx context.Context, x *tree, dirs []file.Ino) error {
			_, err := x.Client(3).Ancestors(ctx, dirs[len(dirs)-1])
			return err
		}},
		"a move into a deep directory": {true, func(ctx context.Context, x *tree, dirs []file.Ino) error {
			_, err := x.Client(3).Rename(ctx, x.top, "spare", dirs[len(dirs)-1], "spare", 0)
			return err
		}},
		"a clone of a wide tree": {false, func(ctx context.Context, x *tree, _ []file.Ino) error {
			clone := file.TreeClone{Base: file.Root, Source: "top", Dir: file.Root, Name: "copy"}
			return x.Client(3).CloneTree(ctx, clone)
		}},
		"a listing of a wide tree": {false, func(ctx context.Context, x *tree, _ []file.Ino) error {
			_, err := x.Client(3).List(ctx, x.top, "", 1000)
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slowBatches := func(ctx context.Context, request any, deliver func(context.Context) error) error {
					if _, is := request.(*dcpb.DataWriteBackRequest); is {
						time.Sleep(100 * time.Millisecond)
					}
					return deliver(ctx)
				}
				c := datatest.New(t, 3, datatest.Through(slowBatches))
				x := &tree{Cluster: c, t: t, ctx: as(t, 2, 1000), files: c.Files(2)}
				x.top = x.make(file.Root, "top", file.Dir)
				x.make(x.top, "spare", file.Dir)
				all := []file.Ino{x.top}
				for i := range dirs {
					parent := x.top
					if tt.nested {
						parent = all[i]
					}
					all = append(all, x.make(parent, fmt.Sprint("d", i), file.Dir))
				}
				x.set(x.top, file.On)
				defer x.keepChanging(all)()
				time.Sleep(time.Second)
				if x.files.Stats().Changes == 0 {
					t.Fatal("no change was answered from memory")
				}
				ctx, cancel := context.WithTimeout(as(t, 3, 1000), dc.OpTimeout)
				defer cancel()
				if err := tt.call(ctx, x, all); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// keepChanging sets the times of each directory again and again, until stop is called.
func (x *tree) keepChanging(dirs []file.Ino) (stop func()) {
	ctx, cancel := context.WithCancel(x.ctx)
	var writers sync.WaitGroup
	for _, dir := range dirs {
		writers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				if _, err := x.files.SetAttr(x.ctx, dir, file.SetAttr{Mtime: new(time.Now().UnixNano())}); err != nil {
					x.t.Errorf("the busy writer: %v", err)
					return
				}
			}
		})
	}
	return func() {
		cancel()
		writers.Wait()
	}
}
