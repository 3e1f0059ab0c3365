package script

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
)

// asNobody runs in a mount namespace of its own, where /dev/fuse has the mode $1. The rest runs as nobody.
const asNobody = `set -e
mount -t tmpfs -o dev none dev
mknod -m "$1" dev/fuse c 10 229
mount --bind dev/fuse /dev/fuse
cd home
exec setpriv --reuid 65534 --regid 65534 --clear-groups $3 sh -c "trap 'dcctl local down 2>/dev/null' EXIT; $2"`

func TestAnOrdinaryUsersLocalClusterWorksOrNamesTheCause(t *testing.T) {
	if os.Geteuid() != 0 || testing.Short() {
		t.Skip("needs root, and starts a cluster of its own")
	}
	t.Parallel()
	c := newCluster(t, binaries.Real, 20*time.Second)
	for _, tt := range []struct{ name, mode, setpriv, command, want string }{
		{"usual", "666", "", "dcctl local up && echo v > .dc-local/dc/lock/f && cat .dc-local/n2/dc/lock/f", "\nv\n"},
		{"closed device", "600", "", "dcctl local up", "may not open /dev/fuse, which has mode 0600"},
		{"doctor", "600", "", "dcctl doctor; echo status $?", "run `chmod 666 /dev/fuse`"},
		{"no new privileges", "666", "--no-new-privs", "dcctl local up", "this process has no_new_privs set"},
		{"root's mount point", "666", "", "dcctl local up --mount ../theirs", "may not write to the mount point"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir, err := os.MkdirTemp(filepath.Dir(c.Dir), "user") // the path of t.TempDir is too long for a socket
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = os.RemoveAll(dir) })
			evidence.Watch(t, dir)
			cmd := exec.Command("unshare", "--mount", "sh", "-c",
				"chmod 755 .; mkdir dev home theirs; chown 65534 home\n"+asNobody, "sh", tt.mode, tt.command, tt.setpriv)
			cmd.Dir, cmd.Env = dir, []string{"PATH=" + c.Bin + ":/usr/sbin:/usr/bin:/sbin:/bin"}
			cmd.SysProcAttr = newSession()
			if out, err := cmd.CombinedOutput(); !strings.Contains(strings.ToLower(string(out)), tt.want) {
				t.Errorf("%s ended with %v, and did not say %q:\n%s", tt.command, err, tt.want, out)
			}
		})
	}
}
