package longlock

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestHoldersTakeTurnsInVirtualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Mutex
		var holders sync.WaitGroup
		began := time.Now()
		for range 5 {
			holders.Go(func() {
				m.Lock()
				defer m.Unlock()
				time.Sleep(time.Second)
			})
		}
		holders.Wait()
		m.Lock()
		if got := time.Since(began); got != 5*time.Second {
			t.Errorf("five turns of a second took %v", got)
		}
	})
}
