package lease

import (
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

// The table sums leases up by key. A list of all of them says how long a change must wait.
func TestAChangeOutwaitsEveryExpiringLeaseThatItCovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type granted struct {
			key   Key
			to    dc.RequestID
			until time.Time
		}
		random, names := rand.New(rand.NewPCG(1, 1)), []string{"", "a", "ab", "a/b", "a/b/c", "a/c"}
		e := NewExpiring(dc.ShortLease, false)
		var all []granted
		for range 3000 {
			time.Sleep(time.Duration(1+random.IntN(1000)) * time.Microsecond)
			now, request := time.Now(), dc.RequestID{Client: random.Uint64N(3), Seq: random.Uint64N(3)}
			key := Key{Table: 1 + random.Uint64N(2), Name: names[random.IntN(len(names))], Expires: random.IntN(4) == 0}
			if random.IntN(2) == 0 {
				l := granted{key, request, now.Add(time.Duration(random.Int64N(int64(dc.ShortLease))))}
				if all = append(all, l); !e.Grant(key, request, now, l.until) {
					t.Fatalf("no lease on %+v, although nothing changes", key)
				}
				continue
			}
			if random.IntN(8) == 0 {
				key = Key{Expires: key.Expires}
			}
			least, most := now, now
			for _, l := range all {
				if !key.Covers(l.key) {
					continue
				}
				if most = later(most, l.until); l.to.Client != request.Client || l.to.Seq > request.Seq {
					least = later(least, l.until)
				}
			}
			c := e.Begin(request, []Key{key})
			if e.End(c); c.Free.Before(least) || c.Free.After(most) {
				t.Fatalf("%+v waits %v, want %v to %v", key, c.Free.Sub(now), least.Sub(now), most.Sub(now))
			}
		}
	})
}

func TestAClientDoesNotWaitForItsOwnLeaseOnceTheOthersHaveExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, key, own := NewExpiring(dc.ShortLease, false), Key{Table: 1, Name: "a"}, dc.RequestID{Client: 1, Seq: 1}
		e.Grant(key, dc.RequestID{Client: 2}, time.Now(), time.Now().Add(dc.ShortLease))
		for range 2 {
			time.Sleep(dc.ShortLease / 2)
			e.Grant(key, own, time.Now(), time.Now().Add(dc.ShortLease))
		}
		if c := e.Begin(own, []Key{key}); c.Free.After(c.Began) {
			t.Errorf("it waits %v", c.Free.Sub(c.Began))
		}
	})
}

func TestAVeryDeepNameGetsNoExpiringLease(t *testing.T) {
	e := NewExpiring(time.Second, false)
	for depth, want := range map[int]bool{maxDepth: true, maxDepth + 1: false} {
		key := Key{Name: strings.Repeat("d/", depth-1) + "f"}
		if got := e.Grant(key, Anybody, time.Time{}, time.Now().Add(time.Second)); got != want {
			t.Errorf("%d components: granted is %v", depth, got)
		}
	}
}
