package etcd

import (
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"missingos/storage/command"
)

// A watchIndex finds the watches of a key. It files a range under the prefix that all its keys share, so a lookup
// costs a step for each length of prefix in use, and not for each watch.
type watchIndex struct {
	groups  map[watchGroup]map[*watch]struct{}
	lengths map[int]int // how many groups of ranges have a prefix of each length
}

type watchGroup struct {
	prefix string
	exact  bool // the watches are of this one key
}

func newWatchIndex() *watchIndex {
	return &watchIndex{groups: map[watchGroup]map[*watch]struct{}{}, lengths: map[int]int{}}
}

func groupOf(w *watch) watchGroup {
	if len(w.end) == 0 {
		return watchGroup{string(w.key), true}
	}
	n := 0
	for string(w.end) != noEnd && n < min(len(w.key), len(w.end)) && w.key[n] == w.end[n] {
		n++
	}
	return watchGroup{prefix: string(w.key[:n])}
}

func (x *watchIndex) add(w *watch) {
	g := groupOf(w)
	if x.groups[g] == nil {
		if x.groups[g] = map[*watch]struct{}{}; !g.exact {
			x.lengths[len(g.prefix)]++
		}
	}
	x.groups[g][w] = struct{}{}
}

func (x *watchIndex) remove(w *watch) {
	g := groupOf(w)
	members := x.groups[g]
	if delete(members, w); members == nil || len(members) > 0 {
		return
	}
	if delete(x.groups, g); g.exact {
		return
	}
	if x.lengths[len(g.prefix)]--; x.lengths[len(g.prefix)] == 0 {
		delete(x.lengths, len(g.prefix))
	}
}

// match returns for each watch those events of one revision that it asks for. Watches share the events.
func (x *watchIndex) match(events []*command.KeyEvent) map[*watch][]*mvccpb.Event {
	matched := map[*watch][]*mvccpb.Event{}
	for _, e := range events {
		var plain, withPrev *mvccpb.Event
		visit := func(g watchGroup) {
			for w := range x.groups[g] {
				if e.Deleted && w.noDelete || !e.Deleted && w.noPut || !command.KeyInRange(e.Kv.Key, w.key, w.end) {
					continue
				}
				shared := &plain
				if w.prevKV {
					shared = &withPrev
				}
				if *shared == nil {
					*shared = watchEvent(e, w.prevKV)
				}
				matched[w] = append(matched[w], *shared)
			}
		}
		key := string(e.Kv.Key)
		visit(watchGroup{key, true})
		for n := range x.lengths {
			if n <= len(key) {
				visit(watchGroup{prefix: key[:n]})
			}
		}
	}
	return matched
}

func watchEvent(e *command.KeyEvent, prevKV bool) *mvccpb.Event {
	out := &mvccpb.Event{Kv: keyValue(e.Kv)}
	if e.Deleted {
		out.Type = mvccpb.Event_DELETE
	}
	if prevKV && e.PrevKv != nil {
		out.PrevKv = keyValue(e.PrevKv)
	}
	return out
}

// byRevision yields the events of each revision.
func byRevision(events []*command.KeyEvent) iter.Seq2[int64, []*command.KeyEvent] {
	return func(yield func(int64, []*command.KeyEvent) bool) {
		for len(events) > 0 {
			revision, n := events[0].Kv.ModRevision, 1
			for n < len(events) && events[n].Kv.ModRevision == revision {
				n++
			}
			if !yield(revision, events[:n]) {
				return
			}
			events = events[n:]
		}
	}
}

// eventBytes is a bound of an event's size in a response.
func eventBytes(e *mvccpb.Event) int {
	const overhead = 128
	return overhead + len(e.Kv.Key) + len(e.Kv.Value) + len(e.PrevKv.GetKey()) + len(e.PrevKv.GetValue())
}
