package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/posixtest"
	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/dc/file"
)

// workerMounts is two members and a worker, all mounted, with every directory in one of two data groups.
type workerMounts struct {
	c              *Cluster
	member, worker string // their /dc/data
}

const (
	rootUID, aliceUID, bobUID = 0, 1001, 1002
	workerNode                = 3
)

func newWorkerMounts(t *testing.T) *workerMounts {
	if os.Geteuid() != 0 {
		t.Skip("only root can act as other users")
	}
	option, data := mounted(t)
	c := Start(t, 2, option)
	c.AddWorker()
	m := &workerMounts{c, data(1), data(workerNode)}
	top := filepath.Dir(filepath.Dir(m.member))
	if err := errors.Join(os.Chmod(top, 0o755), os.Chmod(filepath.Dir(top), 0o755)); err != nil {
		t.Fatal(err)
	}
	files := client.NewData(c.Client(1), client.DataConfig{})
	defer files.Close()
	eventually(t, "two data groups", func(ctx context.Context) error { return files.Spread(ctx, 2, file.SpreadAll) })
	c.AddUser("alice", aliceUID)
	c.AddAdmin("boss", 1003)
	return m
}

// sh runs a script as a local user, with the member's /dc/data in $M and the worker's in $W. Its output must end
// with want.
func (m *workerMounts) sh(t *testing.T, uid int, script, want string) {
	t.Helper()
	id := fmt.Sprint(uid)
	cmd := exec.Command("setpriv", "--reuid", id, "--regid", id, "--clear-groups", "bash", "-ec", "umask 022; "+script)
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "M=" + m.member, "W=" + m.worker}
	out, err := cmd.CombinedOutput()
	if got := strings.TrimSpace(string(out)); !strings.HasSuffix(got, want) || want == "" && err != nil {
		t.Errorf("uid %d: %s\nended with %v and said %q, want %q", uid, script, err, got, want)
	}
}

const noPermission = "Permission denied"

func TestFilesOnAWorkerAndUnderAPolicy(t *testing.T) {
	t.Parallel()
	m := newWorkerMounts(t)
	m.sh(t, aliceUID, `stat -c %a $W`, "1777")
	m.sh(t, aliceUID, `ls $W`, noPermission)
	m.c.Login(workerNode, rootUID, "boss")
	m.c.Login(workerNode, aliceUID, "alice")
	t.Run("posix", m.posix)
	t.Run("user", m.user)
	t.Run("parts of blocks", m.partsOfBlocks)
	t.Run("policy", m.policy)
	t.Run("root as a user", m.rootAsUser)
	if blocks, err := m.c.Node(workerNode).CollectNow(t.Context()); blocks != 0 || err != nil {
		t.Errorf("the worker had %d blocks: %v", blocks, err)
	}
}

// partsOfBlocks has the worker read two files that have different parts of the same blocks.
func (m *workerMounts) partsOfBlocks(t *testing.T) {
	m.sh(t, aliceUID, `cd $M; mkdir parts; cd parts; seq 500000 > whole; echo clone whole cut > .dc/ctl
		truncate -s 2500001 cut; head -c 9000 /dev/zero | dd of=cut seek=70001 oflag=seek_bytes conv=notrunc status=none
		cmp cut $W/parts/cut; cmp whole $W/parts/whole`, "")
}

func (m *workerMounts) posix(t *testing.T) {
	for name, test := range posixtest.All {
		switch name {
		case "FcntlFlockLocksFile", "ReadDir", "ReadDirBasic", "ParallelFileOpen", "OpenSymlinkRace":
			continue // the first contradicts POSIX, and the others only take long
		case "FdLeak":
			continue // it counts the descriptors of the process, in which other tests open replicas meanwhile
		}
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(m.worker, name)
			if err := os.Mkdir(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			test(t, dir)
		})
	}
}

func (m *workerMounts) user(t *testing.T) {
	m.sh(t, bobUID, `mkdir -p $M/bob/{open,closed}; cd $M/bob; head -c 3000000 /dev/urandom > big; chmod 700 closed
		echo secret > closed/f; echo x > setid; chmod 6777 setid
		cp /bin/echo program; chmod 711 program; chmod 777 open`, "")
	for _, c := range [][2]string{
		{`cmp $W/bob/big $M/bob/big`, ""},
		{`mkdir -p $W/a/b; cd $W/a; dd if=$M/bob/big of=b/f bs=1M conv=fsync status=none; cmp $M/a/b/f $M/bob/big`, ""},
		{`cd $W/a; cp b/f b/g; cat b/g >> b/f; ln b/f h; mv b c; stat -c '%h %s' $M/a/c/f`, "2 6000000"},
		{`cd $W/a; umask 333; cat $W/bob/big > object; cmp $M/a/object $M/bob/big`, ""},
		{`cd $W/a; cp c/g gone; exec 3< gone; rm gone; cmp - c/g <&3`, ""},
		{`cd $W/a; flock h flock -n $M/a/h true || echo held`, "held"},
		{`cd $W/a; echo v > t; head -1 c/.dc/stat; echo remove-tree c > .dc/ctl; ls -d c 2>/dev/null || cat t`, "v"},
		{`echo y >> $W/bob/setid; stat -c %a $M/bob/setid`, "777"},
		{`$W/bob/program ran`, "ran"},
		{`mkdir $W/a/old; cd $W/a/old; mv $M/a/old $M/a/new
			for i in $(seq 600); do [ "$(/bin/pwd 2>&1)" = $W/a/new ] && break; sleep 0.1; done; /bin/pwd`, "/a/new"},
		{`cat $W/bob/closed/f`, noPermission},
	} {
		m.sh(t, aliceUID, c[0], c[1])
	}
	m.sh(t, bobUID, `cat $W/bob/setid`, noPermission) // he is not logged in there
}

func (m *workerMounts) policy(t *testing.T) {
	m.sh(t, aliceUID, `mkdir -p $M/p/secret/open; cd $M/p; echo s > secret/f; echo o > secret/open/f; ln -s f secret/l
		for d in $M $W; do cat $d/p/secret/l; ls $d/p/secret; done`, "open")
	var held []*os.File
	for _, dir := range []string{m.member, m.worker} {
		f, err := os.OpenFile(filepath.Join(dir, "p/secret/f"), os.O_RDONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		held = append(held, f)
	}
	m.c.WriteAuth("policy", "deny group:all read,write /dc/data/p/secret\nallow group:all read /dc/data/p/secret/open")
	defer m.c.WriteAuth("policy", "# none\n")
	for _, f := range held {
		if _, err := f.Read(make([]byte, 1)); !errors.Is(err, unix.EACCES) {
			t.Errorf("a read of %s, which was open before the rule: %v", f.Name(), err)
		}
	}
	for _, dir := range []string{"$M", "$W"} {
		for _, script := range []string{
			`cat secret/f`, `ls secret`, `readlink -v secret/l`, `echo x > secret/new`, `rm -f secret/f`,
			`chmod 600 secret/f`, `mv secret/f f`, `mv secret other`, `ln secret/f f`, `cat secret/.dc/where/f`,
			`cat .dc/stat`, `echo remove-tree secret > .dc/ctl`, `cd ..; mv p q`,
		} {
			m.sh(t, aliceUID, "cd "+dir+"/p; "+script, noPermission)
		}
		m.sh(t, aliceUID, "cd "+dir+"/p; echo x > beside; stat -c %s secret/f; cat secret/open/f", "2\no")
	}
}

func (m *workerMounts) rootAsUser(t *testing.T) {
	m.sh(t, bobUID, `mkdir -p $M/r/closed; cd $M/r; echo v | tee closed/f private public; chmod go= closed private`,
		"v")
	m.sh(t, rootUID, `cat {$M,$W}/r/{closed/f,private,public}`, "v") // the nodes have them under leases now
	m.c.Login(1, rootUID, "alice")
	m.c.Login(workerNode, rootUID, "alice")
	for _, dir := range []string{"$M", "$W"} {
		for _, script := range []string{`cat closed/f`, `cat private`, `ls closed`, `echo x >> public`, `touch new`} {
			m.sh(t, rootUID, "cd "+dir+"/r; "+script, noPermission)
		}
		m.sh(t, rootUID, "cd "+dir+"; cat r/public > made; stat -c %u made; rm made", "1001")
	}
}
