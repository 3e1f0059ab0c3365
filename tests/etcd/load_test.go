package etcd

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

func TestHeavyUseCostsNoOtherProgramItsLock(t *testing.T) {
	c := start(t)
	lock, err := os.Create(c.path("lock/leader"))
	must(t, err)
	defer lock.Close()
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	must(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), dc.SessionTTL*3/2)
	defer cancel()
	var clients sync.WaitGroup
	var done atomic.Int64
	cl, large := connect(t, c.endpoints...), strings.Repeat("x", 256*dc.KiB)
	for id := range 200 {
		clients.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				op := clientv3.OpPut(fmt.Sprint("small/", id, "/", n), "v")
				switch id % 25 {
				case 0:
					op = clientv3.OpPut(fmt.Sprint("large/", id), large)
				case 1:
					op = clientv3.OpGet("small/", clientv3.WithPrefix())
				case 2:
					op = clientv3.OpDelete(fmt.Sprint("small/", id+1, "/"), clientv3.WithPrefix())
				}
				if _, err := cl.Do(ctx, op); err == nil {
					done.Add(1)
				} else {
					time.Sleep(10 * time.Millisecond) // refusals are allowed
				}
			}
		})
	}
	clients.Wait()
	if _, err := lock.WriteString("still held"); err != nil || done.Load() == 0 {
		t.Errorf("after %d requests, a write under the lock gives %v", done.Load(), err)
	}
}
