package topic_test

import (
	"fmt"
	"runtime/pprof"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func dispatchers(w *world) int {
	synctest.Wait()
	var stacks strings.Builder
	w.ok(pprof.Lookup("goroutine").WriteTo(&stacks, 2))
	return strings.Count(stacks.String(), "topic.(*dealer).run(")
}

func TestOnlyGroupsInUseHaveADispatcher(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("m")
		w.equal(len(w.drain()), 1)
		for i := range 20 { // each change of the topic wakes the dispatcher of g
			name := fmt.Sprint("reply", i)
			w.ok(w.CreateGroup(w.t.Context(), w.d, name))
			_, err := w.Consumer(w.d, name).Take(w.t.Context(), 1)
			w.ok(err)
			w.ok(w.DropGroup(w.t.Context(), w.d, name))
			if n := dispatchers(w); n > 1 {
				w.t.Fatalf("one group has %d dispatchers", n)
			}
			time.Sleep(5 * time.Second)
		}
		w.equal(dispatchers(w), 0)
		w.publish("later")
		w.equal(len(w.drain()), 1)
	})
}
