package lease

import (
	"fmt"
	"testing"
	"time"

	"missingos/srv/dc/file"
)

// BenchmarkDropSharedLeases ends a connection whose 2,000 leases all other nodes hold too.
func BenchmarkDropSharedLeases(b *testing.B) {
	inos := make([]file.Ino, 2000)
	for i := range inos {
		inos[i] = file.Ino(i + 1)
	}
	for _, holders := range []int{3, 2000} {
		b.Run(fmt.Sprint(holders, "-holders"), func(b *testing.B) {
			t := New(time.Hour)
			t.Lead()
			defer t.Resign()
			conns := make([]*Conn, holders)
			for i := range conns {
				conns[i], _ = t.Connect(1, 0, nil)
				conns[i].Grant(t.Seq(), inos...)
			}
			for i := 0; b.Loop(); i = (i + 997) % holders {
				conns[i], _ = t.Connect(1, conns[i].ID, nil)
				b.StopTimer()
				if refused := conns[i].Grant(t.Seq(), inos...); len(refused) > 0 {
					b.Fatalf("%d leases were refused", len(refused))
				}
				b.StartTimer()
			}
		})
	}
}
