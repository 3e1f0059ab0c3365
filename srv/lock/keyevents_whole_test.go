package lock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// In a script, A=x is a step of the replacement A, A+ creates the key, A- removes it, and A. is the close. A writer
// that does not close has died. The writer "other" puts another key.
func TestWatchesOfKeysGetWholeValues(t *testing.T) {
	for script, want := range map[string]string{
		"A+ A=a A=ab A.":                       ">ab",
		"A+ A.":                                "none>",
		"A=a A. B=b B. C=c C=cd C=cde C.":      "none>a a>b b>cde",
		"A=a other A=ab A.":                    "none>other none>ab",
		"C=c C. A=a B=x A=ab B=xy A. B.":       "none>c c>ab ab>xy",
		"A=a A=ab other":                       "none>ab none>other",
		"A+ A=a A- A.":                         ">deleted",
		"A+ A=a A. B- B.":                      ">a a>deleted",
		strings.Repeat("A=a ", 600) + "A=b A.": "none>b",
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newCluster(t).node(1)
			keys, root := preparedKeys(t, n)
			ctx, stop := context.WithCancel(root)
			defer stop()
			var live, replayed []*command.KeyEvent
			var through int64
			followed := make(chan error)
			go func() {
				followed <- keys.Follow(ctx, 1, func(page *dcpb.LockKeyEventsReply) {
					live, through = append(live, page.Events...), page.Through
				})
			}()
			writeSteps(root, t, n, script)
			time.Sleep(time.Second)
			stop()
			<-followed
			for from := int64(1); from <= through; from++ { // a watch can resume at any revision
				page, err := keys.Events(root, []byte{0}, []byte{0}, from, through)
				if err != nil {
					t.Fatal(err)
				}
				if from == 1 {
					replayed = page.Events
				} else if got := valuesOfEvents(page.Events); !strings.HasSuffix(want, got) {
					t.Errorf("%.40s: got %q from revision %d, want an end of %q", script, got, from, want)
				}
				from += through / 10
			}
			if a, b := valuesOfEvents(live), valuesOfEvents(replayed); a != want || b != want {
				t.Errorf("%.40s: got %q, and from history %q; want %q", script, a, b, want)
			}
		})
	}
}

func writeSteps(root context.Context, t *testing.T, n node, script string) {
	const path = "etcd/k"
	writers := map[byte]*client.Replacement{}
	for step := range strings.FieldsSeq(script) {
		if writers[step[0]] == nil {
			writers[step[0]] = client.NewReplacement()
		}
		var err error
		switch ctx := client.WithReplacement(root, writers[step[0]]); step[1] {
		case '+':
			_, err = n.Create(ctx, path, true, 0o644)
		case '=':
			_, err = n.Put(ctx, path, client.LockPut{Value: []byte(step[2:])})
		case '-':
			err = n.RemoveIf(ctx, path, 0)
		case '.':
			err = n.HoldReaders(root, path, writers[step[0]], true)
		default:
			_, err = n.Put(root, "etcd/other", client.LockPut{Value: []byte(step)})
		}
		if err != nil {
			t.Fatal(step, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func valuesOfEvents(events []*command.KeyEvent) string {
	var words []string
	for _, e := range events {
		switch {
		case e.Deleted:
			words = append(words, fmt.Sprintf("%s>deleted", e.PrevKv.Value))
		case e.PrevKv == nil:
			words = append(words, fmt.Sprintf("none>%s", e.Kv.Value))
		default:
			words = append(words, fmt.Sprintf("%s>%s", e.PrevKv.Value, e.Kv.Value))
		}
	}
	return strings.Join(words, " ")
}

func TestAPartOfADeletionIsFarSmallerThanTheLargestRevision(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		const part = dc.MaxKeyChanges / 10
		for i := range part + 1 {
			w.check(w.put(t.Context(), fmt.Sprint("k", i), 0, 1))
		}
		r := &command.KeyDeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Partial: true}
		if out, err := w.keys.DeleteRange(t.Context(), r); err != nil || out.Deleted != part || out.Next == nil {
			t.Errorf("got %v, %v", out, err)
		}
	})
}

func TestAPartialDeletionSparesLaterWrites(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ctx := t.Context()
		for _, key := range strings.Fields("a b c d e f") {
			w.check(w.put(ctx, key, 0, dc.MiB))
		}
		r := &command.KeyDeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}
		if _, err := w.keys.DeleteRange(ctx, r); !errors.Is(err, dc.TooLarge) {
			t.Fatalf("got %v for one revision", err)
		}
		r.Partial = true
		first, err := w.keys.DeleteRange(ctx, r)
		w.check(err)
		w.check(w.put(ctx, "e", 0, 1))
		r.Key, r.MaxModRevision = first.Next, first.Revision
		second, err := w.keys.DeleteRange(ctx, r)
		w.check(err)
		left, err := w.keys.Range(ctx, &command.KeyRangeRequest{Key: []byte("a"), RangeEnd: r.RangeEnd, KeysOnly: true})
		w.check(err)
		if first.Deleted != 3 || second.Deleted != 2 || second.Next != nil ||
			left.Count != 1 || left.Kvs[0].Key[0] != 'e' {
			t.Errorf("got %v and %v, which have left %v", first, second, left)
		}
	})
}
