package fs_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

const ordinary = 4242 // a uid and gid

// onEachConnection runs a test on the host's mount and on those of tasks. Each has the tree t, and uid may use it.
func onEachConnection(t *testing.T, test func(t *testing.T, dir string, uid uint32, spans *span.Recorder)) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const first = dc.FirstImageID
	image := func(owner uint32) *synth.Guest {
		return &synth.Guest{UID: owner, GID: owner, RootID: first, StartUID: first + 1, StartGID: first + 1}
	}
	for _, c := range []struct {
		name  string
		guest *synth.Guest
		uid   uint32
	}{
		{"host", nil, ordinary},
		{"task", &synth.Guest{UID: ordinary, GID: ordinary}, ordinary},
		{"grants", &synth.Guest{UID: ordinary, GID: ordinary, Grants: map[string]bool{"t": false}}, ordinary},
		{"contained", &synth.Guest{UID: ordinary, GID: ordinary, RootID: dc.ContainedRoot}, ordinary},
		{"image", image(ordinary), first + 1},
		{"image of root", image(0), first + 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			top, spans := t.TempDir(), span.NewRecorder()
			spans.SetOn(true)
			must(os.Chmod(filepath.Dir(top), 0o755))
			rooms := map[string]synth.Dir{"t": synth.Static("t")}
			m, err := fs.Mount(fs.Config{Mountpoint: top + "/dc", Rooms: rooms, Spans: spans})
			if err != nil {
				t.Skipf("cannot mount here: %v", err)
			}
			defer func() {
				ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
				defer cancel()
				must(m.Unmount(ctx))
			}()
			if c.guest == nil {
				test(t, m.Path(), c.uid, spans)
				return
			}
			dir := top + "/task"
			must(os.Mkdir(dir, 0o755))
			device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
			must(err)
			defer unix.Close(device)
			options := fmt.Sprint("rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,fd=", device)
			must(unix.Mount("dc", dir, "fuse.dc", 0, options))
			served, err := m.Serve(device, c.guest, nil, func(bool) error { return nil })
			must(err)
			defer served.Close()
			defer func() { must(unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH)) }()
			test(t, dir, c.uid, spans)
		})
	}
}

func TestAnOrdinaryUsersPathsDoNotAskForTheRootsAccessControlList(t *testing.T) {
	onEachConnection(t, func(t *testing.T, dir string, uid uint32, spans *span.Recorder) {
		watcher := spans.Watch(4096, func(*span.Op) bool { return true })
		defer watcher.Close()
		// The group 0 counts too: containers often give it to their users.
		expect(t, "/", fmt.Sprintf(`setpriv --reuid %d --regid %[1]d --groups 0,65534 \
			bash -c 'for i in {1..20}; do test -d %s/t || echo missing; done'`, uid, dir), "")
		requests, _ := watcher.Take(nil)
		counts := map[string]int{}
		for _, r := range requests {
			counts[r.Name]++
		}
		if counts["getxattr"] != 0 || counts["lookup"] == 0 {
			t.Errorf("20 paths took the requests %v, want lookups and no getxattr", counts)
		}
	})
}

func TestNoGroupLosesTheRoot(t *testing.T) {
	for name, groups := range map[string]string{
		"primary":       "--regid $G --clear-groups",
		"supplementary": "--regid 7 --groups 8,$G",
		"usual":         "--regid $U --groups 0,65534,4294967294",
	} {
		t.Run(name, func(t *testing.T) {
			onEachConnection(t, func(t *testing.T, dir string, uid uint32, _ *span.Recorder) {
				// The kernel has the attributes that another user was given, whenever the caller comes.
				expect(t, "/", fmt.Sprintf(`U=%d D=%s
					other() { setpriv --reuid $((U + 1)) --regid 9 --clear-groups "$@"; }
					G=$(other stat -c %%g $D)
					for i in 1 2 3; do
						other stat --cached=never $D > /dev/null
						setpriv --reuid $U %s sh -c "cd $D && test -r . && ls"
					done`, uid, dir, groups), strings.Repeat("t\n", 3))
			})
		})
	}
}

func TestEveryKindOfStatShowsOneModeOfTheRoot(t *testing.T) {
	dir, _ := mount(t, synth.Static("t"))
	expect(t, dir, `ls > /dev/null; [ $UID != 0 ] || touch .; stat --cached=always -c '%a %u %g' .
		stat --cached=never -c '%a %u %g' .; stat -c '%a %u %g %W' .`,
		"705 0 4294967293\n705 0 4294967293\n705 0 4294967293 0")
}
