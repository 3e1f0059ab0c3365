package trips

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/tests/cluster"
)

// use keeps looking at a path until the test ends, as a program beside the test would.
func use(t *testing.T, uid int, path string) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for t.Context().Err() == nil {
			_ = stat(uid, path)
			time.Sleep(5 * time.Millisecond)
		}
	})
}

func stat(uid int, path string) error {
	return as(uid, func() error { _, err := os.Stat(path); return err })
}

// awaitKept returns when the kernel answers about a directory by itself.
func (w *world) awaitKept(t *testing.T, dir string) {
	t.Helper()
	w.await(t, func() error { return stat(root, w.here+"/"+dir) }, func(c cost) bool { return len(c.requests) == 0 })
}

func TestChangesOfDirectoriesThatTheKernelKeepsAreSeenAtOnce(t *testing.T) {
	t.Parallel()
	w := start(t)
	const remake, closed = `echo drop > $D/.dc/ctl; mkdir -m 711 $D`, `! test -x $D`
	cases := []struct{ dir, change, seen string }{
		{"kv/chmod", `chmod 700 $D`, closed},
		{"kv/rmdir", `rmdir $D`, `! test -e $D`},
		{"kv/remake", remake + `; echo new > $D/f`, `! test -r $D && grep new $D/f`},
		{"lock/chmod", `chmod 700 $D`, closed},
		{"lock/parent/d", `chmod 700 $D/..`, `! test -e $D`},
		{"lock/rmdir", `rmdir $D`, `! test -e $D`},
		{"lock/txn", `exec 3<> $DC/lock/.dc/txn; echo '{"do":[{"delete":"txn"}]}' >&3; cat <&3`, `! test -e $D`},
		{"lock/old/d", `mv $DC/lock/old $DC/lock/new`, `! test -e $D && test -d $DC/lock/new/d`},
		{"lock/target", `mkdir -m 700 $D.new; mv -T $D.new $D`, closed},
		{"topics/chmod", `chmod 700 $D`, closed},
		{"topics/remake", remake, `test -x $D && ! test -r $D`},
		{"topics/framing", `echo framing json > $D/.dc/ctl`, `! echo 'no JSON' >> $D/log`},
		{"topics/a/groups/chmod", `chmod 700 $D`, closed},
		{"topics/b/groups/rmdir", `rmdir $D`, `! test -e $D`},
		{"topics/drop/groups/g", `echo drop > $D/../../.dc/ctl`, `! test -e $D`},
	}
	check(t, shell(root, w.there, `mkdir $DC/kv/t; echo value > $DC/kv/t/row`)) // an empty group grants no leases
	for _, c := range cases {
		check(t, shell(root, w.there, "umask 0; mkdir -p $DC/"+c.dir))
		use(t, user, w.here+"/"+c.dir)
	}
	for _, c := range cases {
		w.awaitKept(t, c.dir)
	}
	var all sync.WaitGroup
	for _, c := range cases {
		all.Go(func() {
			set := "D=$DC/" + c.dir + "; "
			if err := errors.Join(shell(root, w.there, set+c.change), shell(user, w.here, set+c.seen)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
}

func TestAnOpenLogShowsEachMessageThatWasPublished(t *testing.T) {
	t.Parallel()
	w := start(t)
	check(t, os.Mkdir(w.there+"/topics/t", 0o755))
	for n := range int64(30) {
		f, err := os.OpenFile(w.here+"/topics/t/log", []int{os.O_RDONLY, os.O_WRONLY}[n%2], 0)
		check(t, err)
		check(t, writeFile(root, []string{w.here, w.there, w.there}[n%3]+"/topics/t/log"))
		info, err := f.Stat()
		check(t, errors.Join(err, f.Close()))
		if want := (n + 1) * int64(len("value\n")); info.Size() != want {
			t.Fatalf("the log has %d bytes, want %d", info.Size(), want)
		}
	}
}

func TestTheOffsetAfterAnAppendIsTheEndOfTheLog(t *testing.T) {
	t.Parallel()
	w := start(t)
	check(t, os.Mkdir(w.there+"/topics/t", 0o755))
	for n := range int64(10) {
		f, err := os.OpenFile([]string{w.here, w.there}[n%2]+"/topics/t/log", os.O_WRONLY|os.O_APPEND, 0)
		check(t, err)
		size, writeErr := f.WriteString("value\n")
		at, err := f.Seek(0, io.SeekCurrent)
		check(t, errors.Join(writeErr, err, f.Close()))
		if want := (n + 1) * int64(size); at != want {
			t.Fatalf("the offset is %d, want %d", at, want)
		}
	}
}

func TestOneUsersNamesInTheKernelDoNotHelpAnother(t *testing.T) {
	t.Parallel()
	w := start(t)
	const owner = user + 1
	check(t, shell(root, w.there, fmt.Sprintf(`cd $DC; mkdir -p kv/t lock/private/open
		echo value | tee kv/t/row > lock/private/open/f; chmod 700 lock/private; chown %d lock/private`, owner)))
	w.AddUser("ada", user)
	w.AddUser("owner", owner)
	// refused checks another user each time that the owner has got to a directory which the kernel keeps.
	refused := func(uid int, dir string) {
		t.Helper()
		for range 20 {
			w.await(t, func() error { return stat(owner, w.here+dir) }, func(c cost) bool {
				return !strings.Contains(fmt.Sprint(c.requests), "getattr")
			})
			if err := stat(uid, w.here+dir); !errors.Is(err, os.ErrPermission) {
				t.Fatalf("stat of %s as %d: %v", dir, uid, err)
			}
		}
	}
	w.Login(2, root, "ada")
	refused(root, "/lock/private/open")
	w.Enforce()
	w.Login(2, owner, "owner")
	refused(user, "/kv/t")
}

// A single node has no other to wait for.
func TestModeEnforceHoldsForKeptNamesWhenItsWriteReturns(t *testing.T) {
	t.Parallel()
	w := startNodes(t, 1, "n1")
	w.AddAdmin(cluster.AdminName, cluster.AdminUID)
	check(t, os.Mkdir(w.here+"/lock/d", 0o755))
	w.awaitKept(t, "lock/d")
	_ = os.WriteFile(w.here+"/auth/ctl", []byte("mode enforce\n"), 0) // its close can be refused already
	if err := stat(user, w.here+"/lock/d"); !errors.Is(err, os.ErrPermission) {
		t.Fatalf("stat without a login: %v", err)
	}
}

func TestNoDirectoryIsLeasedBeforeTheUpgradeIsFinalized(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Unfinalized())
	check(t, shell(root, w.there, `cd $DC; mkdir -p kv/t lock/d topics/t/groups/g; echo value > kv/t/row`))
	for began := time.Now(); time.Since(began) < 1500*time.Millisecond; time.Sleep(10 * time.Millisecond) {
		for _, dir := range []string{"/kv/t", "/lock/d", "/topics/t", "/topics/t/groups/g"} {
			if c := w.count(t, func() error { return stat(root, w.here+dir) }); len(c.requests) == 0 {
				t.Fatalf("the kernel keeps %s", dir)
			}
		}
	}
}
