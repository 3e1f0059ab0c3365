package lock_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// leaseWorld is a key space that everybody may write to.
type leaseWorld struct {
	*cluster
	files node
	keys  *client.KeySpace
}

func inLeaseWorld(t *testing.T, run func(*testing.T, leaseWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := leaseWorld{cluster: newCluster(t)}
		w.files = w.node(1)
		w.keys = w.files.KeySpace("etcd")
		w.check(w.keys.Prepare(t.Context()))
		w.chmod("etcd", 0o777)
		run(t, w)
	})
}

func (w leaseWorld) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w leaseWorld) chmod(path string, mode uint32) {
	w.t.Helper()
	w.check(w.files.SetAttr(w.t.Context(), path, &mode, nil, nil, nil))
}

func (w leaseWorld) as(uid uint32) context.Context {
	via := &dc.Delegation{Subject: uid, Unchecked: true}
	return dc.WithPrincipal(w.t.Context(), dc.Principal{UID: uid, GID: uid, Node: 1, Via: via})
}

func (w leaseWorld) grant(ctx context.Context, id, seconds int64, keys ...string) int64 {
	w.t.Helper()
	l, err := w.keys.Grant(ctx, id, seconds)
	w.check(err)
	for _, key := range keys {
		w.check(w.put(ctx, key, l.Id, 1))
	}
	return l.Id
}

func (w leaseWorld) put(ctx context.Context, key string, lease int64, bytes int) error {
	_, err := w.keys.Put(ctx, &command.KeyPutRequest{Key: []byte(key), Value: make([]byte, bytes), Lease: lease})
	return err
}

func (w leaseWorld) wantKeys(want ...string) {
	w.t.Helper()
	synctest.Wait()
	r, err := w.keys.Range(w.t.Context(), &command.KeyRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	w.check(err)
	var got []string
	for _, kv := range r.Kvs {
		got = append(got, string(kv.Key))
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("got the keys %q, want %q", got, want)
	}
}

func (w leaseWorld) renew(id int64) int64 {
	w.t.Helper()
	r, err := w.keys.Renew(w.t.Context(), id)
	w.check(err)
	return r.RenewedSeconds[0]
}

func (w leaseWorld) changeLeader() {
	w.rep.Resign()
	w.rep.Lead()
	synctest.Wait()
}

func TestAKeyLeaseLastsWhileRenewedAndTakesItsKeysInOneRevision(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ctx := t.Context()
		id := w.grant(ctx, 0, 5, "b/1", "b.", "a", "detached", "moved", "removed")
		w.grant(ctx, 0, 1000, "moved")
		w.check(w.put(ctx, "detached", 0, 1))
		_, err := w.keys.DeleteRange(ctx, &command.KeyDeleteRangeRequest{Key: []byte("removed")})
		w.check(err)
		w.check(w.put(ctx, "removed", 0, 1))
		for range 10 {
			if time.Sleep(4 * time.Second); w.renew(id) != 5 {
				t.Fatal("the lease is gone")
			}
		}
		before, err := w.keys.Status(ctx)
		w.check(err)
		time.Sleep(5*time.Second - time.Millisecond)
		w.wantKeys("a", "b.", "b/1", "detached", "moved", "removed")
		time.Sleep(time.Second)
		w.wantKeys("detached", "moved", "removed")
		page, err := w.keys.Events(ctx, []byte{0}, []byte{0}, before.Revision+1, before.Revision+1)
		w.check(err)
		if got := describeEvents(page.Events); got != "-a -b. -b/1 " {
			t.Errorf("got %q in the revision of the expiry", got)
		}
		left, err := w.keys.TimeToLive(ctx, id, false)
		if w.check(err); left.LeftSeconds != -1 || w.renew(id) != 0 {
			t.Errorf("got %v for a lease that is gone", left)
		}
		wantKind(t, w.put(ctx, "late", id, 1), dc.KeyLeaseNotFound)
	})
}

func describeEvents(events []*command.KeyEvent) (s string) {
	for _, e := range events {
		s += fmt.Sprintf("%s%s ", map[bool]string{true: "-", false: "+"}[e.Deleted], e.Kv.Key)
	}
	return s
}

func TestANewLeaderGivesAKeyLeaseItsFullTime(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		w.grant(t.Context(), 0, 10, "a")
		time.Sleep(9 * time.Second)
		w.changeLeader()
		time.Sleep(10 * time.Second)
		w.wantKeys("a")
		time.Sleep(3 * time.Second)
		w.wantKeys()
	})
}

func TestARenewalThatRacesTheExpiryTellsTheTruth(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		for range 100 {
			id := w.grant(t.Context(), 0, 2, "a")
			time.Sleep(2 * time.Second)
			if w.renew(id) != 0 {
				time.Sleep(2*time.Second - time.Millisecond)
				w.wantKeys("a")
				time.Sleep(time.Second)
			}
			w.wantKeys()
		}
	})
}

func TestAKeyLeaseIsItsUsers(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ada, bob := w.as(1000), w.as(1001)
		id := w.grant(ada, 7, 100, "open", "secret")
		w.chmod("etcd/open", 0o644)
		w.chmod("etcd/secret", 0o600)
		wantKind(t, w.put(bob, "his", id, 1), dc.Denied)
		_, err := w.keys.Renew(bob, id)
		wantKind(t, err, dc.Denied)
		_, err = w.keys.Revoke(bob, id)
		wantKind(t, err, dc.Denied)
		_, err = w.keys.Grant(bob, id, 100)
		wantKind(t, err, dc.Exists)
		l, err := w.keys.TimeToLive(bob, id, true)
		if w.check(err); fmt.Sprintf("%s", l.Keys) != "[open]" {
			t.Errorf("another user sees the keys %q", l.Keys)
		}
		w.check(w.put(t.Context(), "root's", id, 1))
		_, err = w.keys.Revoke(ada, id)
		w.check(err)
		w.wantKeys()
	})
}

func TestAKeyLeaseRefusesMoreThanOneRevisionCanDelete(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ctx := t.Context()
		id := w.grant(ctx, 0, 100)
		for _, key := range []string{"a", "b", "c", "c"} {
			w.check(w.put(ctx, key, id, dc.MiB))
		}
		wantKind(t, w.put(ctx, "d", id, dc.MiB), dc.TooLarge)
		w.wantKeys("a", "b", "c")
		_, err := w.keys.Revoke(ctx, id)
		w.check(err)
		w.wantKeys()
	})
}

func TestAFeedHasWhatItsUserMayReadAndEndsWithTheRights(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ctx := t.Context()
		w.check(w.put(ctx, "secret", 0, 1))
		w.chmod("etcd/secret", 0o600)
		w.check(w.put(ctx, "open", 0, 1))
		w.chmod("etcd/open", 0o644)
		start, err := w.keys.CheckWatch(w.as(1000), []byte("open"), nil, 0)
		w.check(err)
		_, err = w.keys.CheckWatch(w.as(1000), []byte("secret"), nil, 0)
		wantKind(t, err, dc.Denied)
		var got string
		ended := make(chan error)
		go func() {
			ended <- w.keys.Follow(w.as(1000), start.Revision, func(page *dcpb.LockKeyEventsReply) {
				got += describeEvents(page.Events)
			})
		}()
		for range 3 {
			w.check(w.put(ctx, "secret", 0, 1))
			w.check(w.put(ctx, "open", 0, 1))
			w.changeLeader()
		}
		time.Sleep(time.Minute)
		w.chmod("etcd", 0o700)
		w.check(w.put(ctx, "open", 0, 1))
		if wantKind(t, <-ended, dc.Denied); got != "+open +open +open " {
			t.Errorf("got %q", got)
		}
	})
}

func TestAWatchOfUnchangedKeysResumesBeforeTheHistory(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		ctx := t.Context()
		w.check(w.put(ctx, "quiet", 0, 1))
		start, err := w.keys.Status(ctx)
		w.check(err)
		want := func(key, end string, compacted bool) {
			t.Helper()
			w.chmod("etcd", 0o777)
			now, err := w.keys.Status(ctx)
			w.check(err)
			w.check(w.files.Compact(ctx, dc.Revision(now.Revision)))
			page, err := w.keys.CheckWatch(ctx, []byte(key), []byte(end), start.Revision+1)
			if w.check(err); (page.Oldest != 0) != compacted {
				t.Errorf("got %v for the range from %q to %q", page, key, end)
			}
		}
		want("a", "z", false)
		w.check(w.put(ctx, "busy", 0, 1))
		want("quiet", "", false)
		want("busy", "", true)
		want("a", "z", true)
	})
}
