package fs

import (
	"context"
	"log/slog"
	"reflect"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

func TestAQueueThatMovesIsNoHang(t *testing.T) {
	w := newWatchdog(Config{}, slog.New(slog.DiscardHandler))
	queue := make([]fuse.InHeader, 10)
	for i := range queue {
		w.begin(&queue[i])
	}
	for i := range len(queue) - 1 {
		for range patienceLooks {
			if _, _, hangs := w.look(); hangs {
				t.Fatalf("it hangs after %d requests have ended", i)
			}
		}
		w.end(&queue[i])
	}
	for range patienceLooks {
		w.look()
		w.end(w.begin(&fuse.InHeader{})) // others are served, which says nothing of the last
	}
	if _, _, hangs := w.look(); !hangs {
		t.Error("the last request has not ended, and nothing hangs")
	}
}

func TestARequestThatGetsOnIsNotOverdue(t *testing.T) {
	w, door := newWatchdog(Config{}, nil), synth.NewDoor(1, nil)
	w.guard(door)
	ctx, done := door.Context(nil, w.begin(&fuse.InHeader{}), dc.OpTimeout)
	defer done()
	for look := range 3 * patienceLooks {
		if look < 2*patienceLooks {
			dc.Progress(context.WithoutCancel(ctx))
		}
		if _, overdue, _ := w.look(); overdue != (look >= 3*patienceLooks-2) {
			t.Errorf("look %d: overdue is %t", look, overdue)
		}
	}
}

// Each request is noted beforehand: a method that tells the watchdog of it also ends it.
func TestEveryRequestIsWatched(t *testing.T) {
	for m := range reflect.TypeFor[fuse.RawFileSystem]().Methods() {
		d := &dispatch{dog: newWatchdog(Config{}, nil)} // without servers: each call panics
		var args []reflect.Value
		for typ := range m.Type.Ins() {
			arg := reflect.Zero(typ)
			if typ.Kind() == reflect.Pointer {
				arg = reflect.New(typ.Elem())
				h := arg.Elem()
				if typ.Elem() != reflect.TypeFor[fuse.InHeader]() {
					h = h.FieldByName("InHeader")
				}
				if h.IsValid() {
					d.dog.begin(h.Addr().Interface().(*fuse.InHeader))
				}
			}
			args = append(args, arg)
		}
		func() {
			defer func() { _ = recover() }()
			reflect.ValueOf(d).MethodByName(m.Name).Call(args)
		}()
		if len(d.dog.requests) > 0 {
			t.Errorf("%s is not watched", m.Name)
		}
	}
}

func BenchmarkWatchingARequest(b *testing.B) {
	w, h := newWatchdog(Config{}, nil), &fuse.InHeader{}
	b.ReportAllocs()
	for b.Loop() {
		w.end(w.begin(h))
	}
}
