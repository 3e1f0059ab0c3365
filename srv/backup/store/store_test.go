package store

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"golang.org/x/sys/unix"

	"missingos/srv/backup/store/storetest"
	"missingos/srv/dc"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, dest string, env map[string]string) Store {
	t.Helper()
	s, err := Open(dest, func(name string) string { return env[name] })
	must(t, err)
	return s
}

func list(t *testing.T, s Store) map[string]int64 {
	t.Helper()
	sizes := map[string]int64{}
	must(t, s.List(t.Context(), func(name string, size int64) error { sizes[name] = size; return nil }))
	return sizes
}

func TestDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "backups")
	conform(t, open(t, dir, nil))
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, _ error) error {
		info, err := e.Info()
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	}))
}

func TestBucket(t *testing.T) {
	env := storetest.S3(t)
	must(t, open(t, "s3://backups/a b+c2", env).Put(t.Context(), "neighbour", []byte("x")))
	conform(t, open(t, "s3://backups//a b+c/", env))
	err := open(t, "s3://absent", env).List(t.Context(), nil)
	if err == nil || errors.Is(err, dc.NotFound) || !strings.Contains(err.Error(), `no bucket "absent"`) {
		t.Errorf("listing a bucket that does not exist: %v", err)
	}
}

// conform checks what every store must do.
func conform(t *testing.T, s Store) {
	ctx := t.Context()
	lock, err := s.Lock(ctx)
	must(t, err)
	if got := list(t, s); len(got) > 0 {
		t.Errorf("a new store has %v", got)
	}
	if _, err := s.Lock(ctx); !errors.Is(err, dc.Busy) {
		t.Errorf("a second lock: %v", err)
	}
	must(t, lock.Check(ctx))
	for _, name := range []string{"top", "data/a", "data/b", "top"} {
		must(t, s.Put(ctx, name, []byte("0123456789")))
	}
	for offset, want := range map[int64]string{0: "0123", 6: "6789", 8: "89", 10: "", 99: ""} {
		p := make([]byte, 4)
		if n, err := s.ReadAt(ctx, "data/a", p, offset); err != nil || string(p[:n]) != want {
			t.Errorf("at %d: got %q, %v; want %q", offset, p[:n], err, want)
		}
	}
	must(t, s.Remove(ctx, "data/b", "data/never"))
	if _, err := s.ReadAt(ctx, "data/b", make([]byte, 1), 0); !errors.Is(err, dc.NotFound) {
		t.Errorf("reading what was removed: %v", err)
	}
	if got := list(t, s); !maps.Equal(got, map[string]int64{"top": 10, "data/a": 10}) {
		t.Errorf("the store has %v", got)
	}
	lock.Unlock()
	lock, err = s.Lock(ctx)
	must(t, err)
	lock.Unlock()
}

func TestADirectoryLockCleansUpAndNoticesItsRemoval(t *testing.T) {
	dir := Dir(t.TempDir())
	must(t, os.WriteFile(dir.path(partialPrefix+"1"), nil, 0o600))
	lock, err := dir.Lock(t.Context())
	must(t, err)
	defer lock.Unlock()
	must(t, os.Remove(dir.path(lockName)))
	if left, _ := os.ReadDir(string(dir)); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
	if err := lock.Check(t.Context()); !errors.Is(err, dc.Stale) {
		t.Errorf("got %v", err)
	}
}

func TestTheLeaseOfAKilledRunEnds(t *testing.T) {
	ctx, clock := t.Context(), gofakes3.FixedTimeSource(time.Unix(1e9, 0))
	s := open(t, "s3://backups", storetest.Serve(t, s3mem.New(s3mem.WithTimeSource(clock))))
	must(t, s.Put(ctx, leasePrefix+pidSpace()+"-2147483647-"+rand.Text(), []byte("a pid that nothing has")))
	first, err := s.Lock(ctx)
	must(t, err)
	defer first.Unlock()
	first.(*lease).stop()
	first.(*lease).renewing.Wait()
	clock.Advance(leaseExpiry - time.Second)
	if _, err := s.Lock(ctx); !errors.Is(err, dc.Busy) {
		t.Errorf("before the lease has expired: %v", err)
	}
	clock.Advance(time.Second)
	second, err := s.Lock(ctx)
	must(t, err)
	defer second.Unlock()
	if err := first.Check(ctx); !errors.Is(err, dc.Stale) {
		t.Errorf("the first holder finds %v", err)
	}
	second.(*lease).mu.Lock()
	second.(*lease).renewed = time.Now().Add(-leaseValidity)
	second.(*lease).mu.Unlock()
	if err := second.Check(ctx); !errors.Is(err, dc.Stale) {
		t.Errorf("a holder that has not renewed finds %v", err)
	}
}

func TestTheLocksOfAnotherProgramAreListedAndLeftAlone(t *testing.T) {
	ctx, clock := t.Context(), gofakes3.FixedTimeSource(time.Unix(1e9, 0))
	s := open(t, "s3://backups", storetest.Serve(t, s3mem.New(s3mem.WithTimeSource(clock))))
	must(t, s.Put(ctx, leasePrefix+"front-door.jpg", []byte("mine")))
	clock.Advance(time.Hour)
	lock, err := s.Lock(ctx)
	must(t, err)
	defer lock.Unlock()
	if got := list(t, s); !maps.Equal(got, map[string]int64{leasePrefix + "front-door.jpg": 4}) {
		t.Errorf("the store has %v", got)
	}
}

func TestErrorsOfTheDiskHaveTheirKinds(t *testing.T) {
	dir := Dir(t.TempDir())
	must(t, os.Symlink("/proc/self/mem", dir.path("bad"))) // reading its first page gives EIO
	if _, err := dir.ReadAt(t.Context(), "bad", make([]byte, 1), 0); !errors.Is(err, dc.Corrupt) {
		t.Errorf("reading a bad sector: %v", err)
	}
	must(t, unix.Mkfifo(dir.path("fifo"), 0o600))
	if _, err := dir.ReadAt(t.Context(), "fifo", make([]byte, 1), 0); err == nil {
		t.Error("a FIFO was read")
	}
	for _, full := range []error{&fs.PathError{Err: unix.ENOSPC}, &os.LinkError{Err: unix.EDQUOT}} {
		if err := explainWrite("f", full); !errors.Is(err, dc.NoSpace) {
			t.Errorf("a full disk: %v", err)
		}
	}
}

func TestARemotePathIsNotTakenForALocalDirectory(t *testing.T) {
	for dest, local := range map[string]bool{
		"nas:/backups": false, "ada@nas:backups": false, "sftp:ada@nas:/backups": false,
		"./nas:/backups": true, "/mnt/a@b:/c": true, "dc-2030-01-01T03:00": true,
	} {
		if _, err := Open(dest, nil); (err == nil) != local {
			t.Errorf("%s: %v", dest, err)
		}
	}
}

func TestSettingsComeFromTheEnvironmentOrAProfile(t *testing.T) {
	home := t.TempDir()
	must(t, os.Mkdir(home+"/.aws", 0o700))
	must(t, os.WriteFile(home+"/.aws/credentials", []byte("\ufeff[default]\r\naws_access_key_id=A\r\n"+
		"AWS_SECRET_ACCESS_KEY = s#1 # comment\r\n[b]\naws_access_key_id = B\naws_secret_access_key = s2\n"+
		"region = r2\n[program]\ncredential_process = /bin/false x\n"), 0o600))
	must(t, os.WriteFile(home+"/.aws/config", []byte("[default]\nregion = r1\nsts =\n  endpoint_url = other\n"+
		"[profile b]\nregion = r3\nendpoint_url = e2\nca_bundle = ca\n"+
		"[profile s]\nservices = mine\nendpoint_url = e2\n[services mine]\ns3 =\n  endpoint_url = e3\n"+
		"[profile lost]\nservices = other\n"+
		"[profile role]\nrole_arn = r\naws_access_key_id = B\naws_secret_access_key = s2\n"), 0o600))
	withKeys := func(name, value string) map[string]string {
		return map[string]string{"AWS_ACCESS_KEY_ID": "E", "AWS_SECRET_ACCESS_KEY": "s0", name: value}
	}
	for _, tc := range []struct {
		env  map[string]string
		want settings // zero for an error
	}{
		{
			map[string]string{"AWS_ACCESS_KEY_ID": "E", "AWS_SECRET_ACCESS_KEY": "s0\r", "AWS_ENDPOINT_URL": "e0\r"},
			settings{"e0", "r1", "", "E", "s0", ""},
		},
		{withKeys("AWS_PROFILE", "b"), settings{"e2", "r2", "ca", "E", "s0", ""}},
		{withKeys("AWS_PROFILE", "s"), settings{"e3", "", "", "E", "s0", ""}},
		{withKeys("AWS_PROFILE", "lost"), settings{}},
		{withKeys("AWS_PROFILE", "misspelt"), settings{}},
		{withKeys("AWS_CONFIG_FILE", home), settings{}},
		{map[string]string{"AWS_PROFILE": "role"}, settings{}},
		{map[string]string{"AWS_ACCESS_KEY_ID": "E"}, settings{}},
		{map[string]string{}, settings{amazonEndpoint, "r1", "", "A", "s#1", ""}},
		{map[string]string{"AWS_PROFILE": "b"}, settings{"e2", "r2", "ca", "B", "s2", ""}},
		{map[string]string{"AWS_PROFILE": "b", "AWS_ENDPOINT_URL": "e0"}, settings{"e0", "r2", "ca", "B", "s2", ""}},
		{map[string]string{"AWS_PROFILE": "program"}, settings{}},
		{map[string]string{"AWS_SHARED_CREDENTIALS_FILE": home + "/none"}, settings{}},
	} {
		tc.env["HOME"] = home
		got, err := readSettings(func(name string) string { return tc.env[name] })
		if got != tc.want || (err != nil) != (tc.want == settings{}) {
			t.Errorf("%v: got %v, %v; want %v", tc.env, got, err, tc.want)
		}
	}
}

// FuzzOpen relies on Open contacting nothing.
func FuzzOpen(f *testing.F) {
	for _, dest := range []string{"", "s3:/b", "s3://", "s3://id:hunter2@backups", "s3://backups/../x", "ftp://h"} {
		f.Add(dest)
	}
	env := map[string]string{
		"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
	}
	f.Fuzz(func(t *testing.T, dest string) {
		s, err := Open(dest, func(name string) string { return env[name] })
		if _, isDir := s.(Dir); err == nil && isDir == strings.HasPrefix(strings.ToLower(dest), "s3://") {
			t.Errorf("%q is %#v", dest, s)
		} else if strings.HasPrefix(dest, "s3://id:hunter2@") && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("the error shows the password: %v", err)
		}
	})
}

func TestADirectoryChangesNothingWhereALinkInItLeads(t *testing.T) {
	dir, other := t.TempDir(), t.TempDir()
	must(t, errors.Join(os.WriteFile(other+"/kept", nil, 0o600), os.Symlink(other, dir+"/packs")))
	put, removed := Dir(dir).Put(t.Context(), "packs/ab/new", nil), Dir(dir).Remove(t.Context(), "packs/kept")
	if left, _ := os.ReadDir(other); len(left) != 1 || left[0].Name() != "kept" || put == nil || removed == nil {
		t.Errorf("the link's target has %v after %v and %v", left, put, removed)
	}
}
