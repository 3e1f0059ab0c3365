package datafs_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

func ctl(dir, line string) error { return os.WriteFile(dir+"/.dc/ctl", []byte(line+"\n"), 0) }

func TestEveryDirectoryHasAControlDirectoryThatIsNotListed(t *testing.T) {
	a := mount(t, datatest.New(t, 1), 1)
	check(t, os.MkdirAll(a+"/d/e", 0o755))
	for _, dir := range []string{a, a + "/d", a + "/d/e"} {
		if got, err := os.ReadFile(dir + "/.dc/ctl"); !strings.Contains(string(got), "# remove-tree NAME\n") {
			t.Errorf("%s/.dc/ctl has %q, %v", dir, got, err)
		}
	}
	if names, err := os.ReadDir(a + "/d/e"); err != nil || len(names) > 0 {
		t.Errorf("listed are %v, %v", names, err)
	}
	wantErr(t, unix.Access(a+"/d/.dc/locks", unix.F_OK), unix.ENOENT)
	wantErr(t, unix.Rename(a+"/d/e", a+"/d/.dc"), unix.EPERM)
	check(t, os.Remove(a+"/d/e"))
}

func TestStatSumsOverAllGroups(t *testing.T) {
	a := mount(t, datatest.New(t, 1, datatest.Groups(3)), 1)
	for _, name := range strings.Fields("a b c d e f g h") {
		check(t, os.Mkdir(a+"/"+name, 0o755))
	}
	got, err := os.ReadFile(a + "/.dc/stat")
	check(t, err)
	if !strings.HasPrefix(string(got), "files 9\nbytes 0\nfree_bytes ") || !strings.HasSuffix(string(got), "\ngroups 3\ngroups_silent 0\n") {
		t.Errorf("got %q", got)
	}
}

func TestStatOfADirectoryCountsAllBelowIt(t *testing.T) {
	a, b := two(t, datatest.Groups(3))
	check(t, os.MkdirAll(a+"/d/e/private", 0o755))
	write(t, a+"/outside", "not counted")
	write(t, a+"/d/small", "tiny")
	write(t, a+"/d/e/private/large", pattern(100_000))
	check(t, os.Link(a+"/d/small", a+"/d/e/again"))
	check(t, os.Truncate(a+"/d/e/private/large", 1<<30))
	check(t, os.Chmod(a+"/d/e/private", 0o711))
	wantContent(t, b+"/d/.dc/stat", "files 5\nbytes 100004\ndirectories 3\napparent_bytes 1073741828\ndirectories_unlisted 0\nfiles_unsure 0\n")
	check(t, os.Rename(a+"/d/e/again", a+"/again"))
	wantContent(t, b+"/d/e/.dc/stat.json", `{"files":3,"bytes":100000,"directories":2,"apparent_bytes":1073741824,"directories_unlisted":0,"files_unsure":0}`+"\n")
	wantErr(t, os.WriteFile(b+"/d/.dc/stat", nil, 0), unix.EACCES)
	if os.Geteuid() != 0 {
		return
	}
	const outside = "files 4\nbytes 4\ndirectories 3\napparent_bytes 4\ndirectories_unlisted 1\nfiles_unsure 0\n"
	var f *os.File
	check(t, asUser(1001, nil, func() (err error) {
		f, err = os.Open(b + "/d/.dc/stat")
		return err
	}))
	defer f.Close()
	if got, err := io.ReadAll(f); err != nil || string(got) != outside {
		t.Errorf("opened by another user: %q, %v", got, err)
	}
	wantErr(t, asUser(1001, nil, func() error { _, err := os.ReadFile(b + "/d/e/private/.dc/stat"); return err }), unix.EACCES)
	check(t, os.Chown(a+"/d/e/private", 1002, 1002))
	check(t, asUser(0, nil, func() error {
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &new([2]unix.CapUserData)[0])
		if got, err := os.ReadFile(b + "/d/.dc/stat"); err != nil || string(got) != outside {
			t.Errorf("root without capabilities: %q, %v", got, err)
		}
		return err
	}))
}

func TestRemoveTree(t *testing.T) {
	a, b := two(t)
	check(t, os.MkdirAll(a+"/my tree/sub", 0o755))
	check(t, os.Mkdir(a+"/my", 0o755))
	write(t, a+"/my tree/sub/open", "still here")
	write(t, a+"/my tree/sub/shared", "twice")
	check(t, os.Link(a+"/my tree/sub/shared", a+"/outside"))
	f, err := os.Open(b + "/my tree/sub/open")
	check(t, err)
	defer f.Close()
	sub := open(t, b+"/my tree/sub", unix.O_RDONLY, 0)
	wantContent(t, b+"/outside", "twice") // b has leases of all that

	wantErr(t, ctl(a, "remove-tree my tree"), unix.EINVAL)
	wantErr(t, ctl(a, "remove-tree 100%"), unix.EINVAL)
	wantErr(t, ctl(a, "remove-tree .."), unix.EINVAL)
	wantErr(t, ctl(a, "remove-tree none"), unix.ENOENT)
	check(t, ctl(a, "remove-tree my%20tree"))
	for _, dir := range []string{a, b} {
		wantErr(t, unix.Access(dir+"/my tree", unix.F_OK), unix.ENOENT)
		check(t, unix.Access(dir+"/my", unix.F_OK))
	}
	for deadline := time.Now().Add(20 * time.Second); stat(t, b+"/outside").Nlink != 1; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the tree is not pruned")
		}
	}
	wantErr(t, unix.Faccessat(sub, "open", unix.F_OK, 0), unix.ENOENT)
	wantContent(t, b+"/outside", "twice")
	if got, err := io.ReadAll(f); err != nil || string(got) != "still here" {
		t.Errorf("the open file: %q, %v", got, err)
	}
}

func TestNoPartOfALineThatIsCutRuns(t *testing.T) {
	a := mount(t, datatest.New(t, 1), 1)
	for name, writes := range map[string][]string{
		"its beginning":       {"remove-tree run-2\nremove-tree run-1", "028\n"},
		"its end":             {"# not ", "remove-tree run-1\n"},
		"its end, much later": {"# not", " ", "remove-tree run-1\n"},
		"after a long write":  {strings.Repeat("#", dc.MaxCtlBytes+1), "remove-tree run-1\n"},
	} {
		check(t, os.MkdirAll(a+"/run-1", 0o755))
		check(t, os.MkdirAll(a+"/run-2", 0o755))
		fd := open(t, a+"/.dc/ctl", unix.O_WRONLY, 0)
		var want error = unix.EINVAL
		if strings.HasPrefix(writes[0], "# not") { // the pieces make one comment
			want = nil
		}
		for _, w := range writes {
			if _, err := unix.Write(fd, []byte(w)); err != want {
				t.Errorf("%s: %.40q: got %v, want %v", name, w, err, want)
			}
		}
		if left, err := os.ReadDir(a); len(left) != 2 {
			t.Errorf("%s: left are %v, %v", name, left, err)
		}
	}
	check(t, ctl(a, "remove-tree run-1"))
}

func TestCtlActsForWhoOpenedIt(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can be other users")
	}
	a := mount(t, datatest.New(t, 1), 1)
	check(t, os.MkdirAll(a+"/team/tree", 0o755))
	check(t, os.Chown(a+"/team", 0, 77))
	check(t, os.Chmod(a+"/team", 0o775))
	var f *os.File
	check(t, asUser(1002, nil, func() (err error) {
		f, err = os.OpenFile(a+"/team/.dc/ctl", os.O_WRONLY, 0)
		return err
	}))
	defer f.Close()
	_, err := f.WriteString("remove-tree tree\n")
	wantErr(t, err, unix.EACCES)
	check(t, asUser(1001, []int{77}, func() error { return ctl(a+"/team", "remove-tree tree") }))
}

func TestRootWithoutItsCapabilitiesRemovesNoTree(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can be root")
	}
	a := mount(t, datatest.New(t, 1), 1)
	hers := func(t *testing.T) {
		check(t, os.MkdirAll(a+"/hers/tree", 0o755))
		check(t, os.Chown(a+"/hers", 1001, 1001))
	}
	for name, capability := range map[string]int{"DAC_OVERRIDE": unix.CAP_DAC_OVERRIDE, "FOWNER": unix.CAP_FOWNER} {
		t.Run(name, func(t *testing.T) {
			hers(t)
			wantErr(t, asUser(0, nil, func() error {
				header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
				err := unix.Capget(&header, &sets[0])
				sets[0].Effective &^= 1 << capability
				err = errors.Join(err, unix.Capset(&header, &sets[0]))
				if _, unread := os.ReadFile(a + "/hers/.dc/ctl"); err != nil || unread != nil {
					t.Error(err, unread)
				}
				return ctl(a+"/hers", "remove-tree tree")
			}), unix.EACCES)
		})
	}
	t.Run("all, in a user namespace of its own", func(t *testing.T) {
		hers(t)
		sh := exec.Command("sh", "-c", "echo remove-tree tree > $0/hers/.dc/ctl", a)
		root := []syscall.SysProcIDMap{{Size: 1}}
		sh.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: root, GidMappings: root}
		out, err := sh.CombinedOutput()
		if sh.ProcessState == nil {
			t.Skipf("no user namespaces: %v", err)
		}
		if !strings.Contains(string(out), "Permission denied") {
			t.Errorf("%q, %v", out, err)
		}
	})
	check(t, ctl(a+"/hers", "remove-tree tree"))
}

func TestWhereTellsWhichNodesHoldAFile(t *testing.T) {
	a := mount(t, datatest.New(t, 2), 1)
	check(t, os.Mkdir(a+"/d", 0o755))
	write(t, a+"/d/small", "tiny")
	write(t, a+"/d/large", pattern(100_000))
	wantContent(t, a+"/d/.dc/where/small", "0\t4\tinline\t-\n")
	got, err := os.ReadFile(a + "/d/.dc/where/large")
	if err != nil || !regexp.MustCompile("^0\t100000\t[0-9a-f]+\tn1,n2\n$").Match(got) {
		t.Errorf("%q, %v", got, err)
	}
	for _, name := range []string{"d", "none", ".dc"} {
		wantErr(t, unix.Access(fmt.Sprintf("%s/.dc/where/%s", a, name), unix.F_OK), unix.ENOENT)
	}
	if os.Geteuid() == 0 {
		check(t, os.Chmod(a+"/d/large", 0o600))
		wantErr(t, asUser(1001, nil, func() error { _, err := os.ReadFile(a + "/d/.dc/where/large"); return err }), unix.EACCES)
	}
}
