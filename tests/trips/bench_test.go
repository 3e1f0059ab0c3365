package trips

import (
	"testing"
	"time"
)

// BenchmarkFiles is for profiles of the mount. Its allocations include those of the three nodes.
func BenchmarkFiles(b *testing.B) {
	w := start(b)
	check(b, shell(root, w.here, `cd $DC; mkdir kv/t topics/t; echo value > kv/t/row`))
	for _, c := range []struct {
		name, path string
		do         action
	}{
		{"reread", "/kv/t/row", readFile}, {"put", "/kv/t/row", writeFile}, {"publish", "/topics/t/log", writeFile},
	} {
		b.Run(c.name, func(b *testing.B) {
			for began := time.Now(); time.Since(began) < 2*time.Second; { // leases grow with use
				check(b, c.do(root, w.here+c.path))
			}
			w.takeCalls()
			b.ReportAllocs()
			for b.Loop() {
				check(b, c.do(root, w.here+c.path))
			}
			b.ReportMetric(float64(len(w.takeCalls()))/float64(b.N), "trips/op")
		})
	}
}
