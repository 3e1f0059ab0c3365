package driver

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// followedDir returns a new directory in which later mounts can reach a sandbox, unlike /tmp and /var/tmp.
func (r *rig) followedDir(subdirs ...string) string {
	top, err := os.MkdirTemp("/var/lib", "dc-test.")
	r.check(cmp.Or(err, os.Chmod(top, 0o755)))
	r.Cleanup(func() { r.check(os.RemoveAll(top)) })
	for _, dir := range subdirs {
		r.check(os.MkdirAll(filepath.Join(top, dir), 0o755))
	}
	return top
}

// mountTool mounts a filesystem that allows everything, with a file and a device.
func (r *rig) mountTool(dir, text string) {
	r.check(unix.Mount("tool", dir, "tmpfs", 0, "mode=777"))
	r.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // the test may have done that
	r.check(unix.Mknod(dir+"/zero", unix.S_IFCHR|0o444, int(unix.Mkdev(1, 5))))
	r.check(os.WriteFile(dir+"/tool", []byte(text+"\n"), 0o644))
}

func (r *rig) printed(p *Process, line string) {
	r.Helper()
	r.until("printed: "+line, func() bool { return slices.Contains(strings.Split(output(p), "\n"), line) })
}

const awaitFunction = "await() { until eval \"$1\"; do sleep 0.01; done; }; exec 2>/dev/null\n"

func TestLaterMountsReachATaskAsRestrictedAsAtItsStart(t *testing.T) {
	for name, change := range map[string]func(*rig, *Task){
		"root":      func(*rig, *Task) {},
		"a user":    func(_ *rig, t *Task) { t.Owner.Uid = 1234 },
		"contained": func(_ *rig, t *Task) { t.Contained = true },
		"nesting":   func(r *rig, t *Task) { r.allowNesting(); t.Owner.Uid = 1234 },
	} {
		t.Run(name, func(t *testing.T) {
			ways(t, boxed, func(r *rig) {
				top := r.followedDir("in/early", "in/late", "in/tree", "out")
				r.check(os.Symlink("in", top+"/link"))
				r.mountTool(top+"/in/early", "early")
				r.restart(func() { r.cfg.FollowMounts = []string{top + "/link"} })
				task := r.script("", awaitFunction+"cd "+top+`; echo up
					await 'cat in/late/tool'; : >in/late/new && echo written; head -c1 in/late/zero && echo device
					grep " $PWD/" /proc/self/mountinfo | cut -d' ' -f5,6 | sed "s|$PWD/||; s/,relatime//"; echo seen
					await '! test -e in/early/tool'; await '! test -e in/late/tool'; echo gone
					await 'cat in/late/tool'`)
				change(r, task)
				p := r.begin(task, 5*patience)
				r.printed(p, "up")

				p = r.restart(func() { // the shim needs no daemon
					r.mountTool(top+"/out", "out")
					r.mountTree(top + "/in/tree")
					r.mountTool(top+"/in/late", "late")
				})[0]
				r.printed(p, "seen")
				r.check(cmp.Or(unix.Unmount(top+"/in/early", 0), unix.Unmount(top+"/in/late", unix.MNT_DETACH)))
				r.printed(p, "gone")
				r.mountTool(top+"/in/late", "again")
				r.prints(p, "up\nlate\nin/early ro,nosuid,nodev\nin/late ro,nosuid,nodev\nseen\ngone\nagain\n")
			})
		})
	}
}

// mountTree mounts a /dc that answers nothing but errors.
func (r *rig) mountTree(dir string) {
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	r.check(err)
	mount, err := mountFuse(device, "dc", unix.S_IFDIR)
	r.check(cmp.Or(err, unix.Close(device)))
	defer unix.Close(mount)
	r.check(unix.MoveMount(mount, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH))
	r.Cleanup(func() { r.check(unix.Unmount(dir, unix.MNT_DETACH)) })
}

func TestALaterMountDoesNotUncoverTheNodesDirectory(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		top := r.followedDir("above/node", "last")
		r.restart(func() { r.cfg.Dir, r.cfg.FollowMounts = top+"/above/node", []string{"/"} })
		r.check(os.WriteFile(r.cfg.Dir+"/node.key", []byte("secret\n"), 0o644))
		p := r.up("", awaitFunction+"cd "+top+"; echo up; await 'cat last/tool'; cat above/node/node.key; echo end")
		for _, dir := range []string{r.cfg.Dir, top + "/above"} {
			r.check(unix.Mount(dir, dir, "", unix.MS_BIND, ""))
			r.Cleanup(func() { r.check(unix.Unmount(dir, unix.MNT_DETACH)) })
		}
		r.mountTool(top+"/last", "last")
		r.prints(p, "up\nlast\nend\n")
	})
}

func TestOnlyTheOutermostUnfollowedAutomountsAreNamed(t *testing.T) {
	points := []string{"/net/host/export", "/homes", "/net", "/home", "/boot", "/sw/a", "/net"}
	if got := fmt.Sprint(outermostBeside(points, []string{"/home", "/sw", "/boot"})); got != "[/homes /net]" {
		t.Errorf("got %s", got)
	}
}
