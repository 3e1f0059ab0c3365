package topic_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
)

func TestDelayedMessagesDoNotWaitForAnotherTopicsTimers(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		const backlog, own = 20_000, 300
		due, other := time.Now().Add(time.Minute), w.another("other")
		for i := 0; other.d.Group != w.d.Group; i++ {
			other = w.another(fmt.Sprint("other", i))
		}
		for range backlog {
			other.send(messages("x", &client.Handling{Due: due}))
		}
		var want []string
		for i := range own {
			want = append(want, fmt.Sprint(i))
			w.send(messages(want[i], &client.Handling{Due: due.Add(time.Millisecond)}))
		}
		w.Latency.Store(int64(50 * time.Millisecond))
		time.Sleep(time.Until(due) - time.Millisecond)
		w.equal(w.stat().Total().Delayed, uint64(own))
		time.Sleep(700 * time.Millisecond)
		if other.stat().Total().Delayed == 0 {
			t.Fatal("the other topic has no backlog any more")
		}
		w.equal(w.logs(), strings.Join(want, " "))
		time.Sleep(time.Minute)
		w.equal([]uint64{other.stat().Total().Messages, other.stat().Total().Delayed}, []uint64{backlog, 0})
	})
}
