package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// trashShell begins each script. The script starts in a tree with a trash, which another node has at $B.
const trashShell = `set -eu -o pipefail; trap 'echo "failed: $BASH_COMMAND"; find .dc/trash' ERR
is() { [ "$1" = "$2" ] || { echo "got '$1', want '$2'"; false; }; }
fails() { ! "$@" 2> /dev/null; }
bob() { setpriv --reuid 1002 --regid 1002 --clear-groups "$@"; }
describe() { (cd $1; find . -printf '%p %M %U %n %T@ %l ' \( -type d -printf '\n' -o -printf '%i %s\n' \)
	getfattr -hRd -m - .); }
project() { mkdir -p $1/{src/deep,empty}; seq 5000 > $1/src/deep/big; echo a > $1/a; ln $1/a $1/src/hard
	ln -s a $1/soft; chmod 750 $1/src; setfacl -m u:7:rx,d:u:8:r $1/src; setfattr -n user.x -v y $1/{a,empty,src}; }
`

var trashScripts = []struct{ name, script string }{
	{"rm -rf comes back without earlier removals", `project p; touch p/src/lock; rm p/src/lock; was=$(describe p)
		rm -rf p; is "$(ls -A $B)" ""; mv $B/.dc/trash/p $B; is "$(describe p)" "$was"; ls .dc/trash/p@*/src/lock`},
	{"remove-tree", `project d/p; was=$(describe d/p); echo remove-tree p > d/.dc/ctl
		mv d/.dc/trash/d/p d; is "$(describe $B/d/p)" "$was"`},
	{"replaced files", `for i in 1 2 3; do echo $i > new; mv new f; done; is "$(cat $B/.dc/trash/f* | xargs)" "2 1"
		ls .dc/trash; mv .dc/trash/f f; is "$(cat f .dc/trash/* | xargs)" "2 1 3"`},
	{"restoring over files", `mkdir d; echo old | tee d/{a,b}; rm d/*; echo new | tee d/{a,b}; mv .dc/trash/d/* d
		is "$(cat d/* .dc/trash/d@*/* | xargs)" "old old new new"`},
	{"the top of the tree", `project .; echo 1 > junk; rm junk; cd ..; rm -rf tree; mv .dc/trash/tree .; cd tree
		is "$(ls $B | xargs) $(ls .dc/trash)" "a empty soft src junk"; rm a; cat .dc/trash/a`},
	{"deleting for good", `project p; echo trash 1h > p/.dc/ctl; rm -r p; rm -r $B/.dc/trash/*
		fails touch .dc/trash/f; mkdir off; echo trash off > off/.dc/ctl; touch off/f; rm off/f
		is "$(ls -A .dc/trash)" ""; fails ls off/.dc/trash; ls -l off/.dc`},
	{"quotas", `mkdir d; echo quota files 1 > d/.dc/ctl; echo quota files 2 > .dc/ctl; touch d/f; rm -r d; touch new
		fails mv .dc/trash/d .; rm new; mv .dc/trash/d .; fails touch new; grep -x 'quota files 1' $B/d/.dc/ctl`},
	{"no new names", `mkdir -p d/e whole/sub; touch d/f g; rm -r d; echo remove-tree whole > .dc/ctl
		for in in .dc/trash/d/e $B/.dc/trash/whole/sub; do
			fails touch $in/new; fails mkdir $in/new; fails ln -s g $in; fails ln g $in; fails mv g $in
			fails tee $in/.dc/ctl <<< "clone .. new"; is "$(ls -A $in)" ""
		done; mv .dc/trash/d/{f,e}; mv .dc/trash/d .; touch d/e/new`},
	{"an open file", `exec 3> f; rm f; echo late >&3; exec 3>&-; is "$(cat $B/.dc/trash/f)" late`},
	{"privacy", `[ $UID = 0 ] || exit 0; mkdir -p d/in; echo 1 | tee d/in/{early,late} own; chmod 600 own
		perl -e 'unlink "d/in/early", "own"; chmod 0700, "d"; unlink "d/in/late"'; cd $B
		bob cat .dc/trash/d@*/in/early; fails bob ls .dc/trash/d/in; fails bob cat .dc/trash/own
		fails bob rm -f .dc/trash/own; bob ls .dc/trash; chmod 711 $OLDPWD; fails bob ls .dc/trash
		chmod 755 .; fails bob ls .dc/trash; rm -r .dc/trash/*; chmod 775 .; bob ls .dc/trash`},
}

func TestTrash(t *testing.T) {
	for _, kind := range []struct {
		name, writeback string
		groups          int
	}{{"three groups", "off", 3}, {"write-back", "on", 0}, {"one group", "off", 0}, {"both", "on", 3}} {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			a, b := twoMounts(t, datatest.Groups(kind.groups))
			for i, tt := range trashScripts {
				tree := fmt.Sprintf("/%d/tree", i)
				check(t, os.MkdirAll(a+tree, 0o755))
				check(t, ctl(a+tree, "trash 7d\nwriteback "+kind.writeback))
				cmd := exec.Command("bash", "-c", trashShell+"cd $A\n"+tt.script)
				cmd.Env = append(os.Environ(), "LC_ALL=C", "A="+a+tree, "B="+b+tree)
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%s: %v\n%s", tt.name, err, out)
				}
			}
		})
	}
}

func TestTrashIsEmptiedByAge(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 1, datatest.Groups(3))
	a := mount(t, c, 1)
	for _, tree := range []string{a + "/kept", a + "/short"} {
		check(t, os.MkdirAll(tree+"/d/e", 0o755))
		check(t, ctl(tree, "trash 7d"))
		write(t, tree+"/d/e/f", "content")
		check(t, os.RemoveAll(tree+"/d"))
	}
	ino := file.Ino(stat(t, a+"/short/.dc/trash/d/e/f").Ino)
	check(t, ctl(a+"/short", "trash 10ms"))
	eventually(t, func() error {
		if a, err := c.Client(1).Stat(t.Context(), ino, 0); dc.KindOf(err) != dc.Stale && (err != nil || a.Nlink > 0) {
			return fmt.Errorf("the file is still there: %v", err)
		}
		return nil
	})
	wantContent(t, a+"/kept/.dc/trash/d/e/f", "content")
}

func TestTrashAboveInASilentGroup(t *testing.T) {
	t.Parallel() // it waits for a deadline
	c := datatest.New(t, 2, datatest.Groups(3))
	a, b := mount(t, c, 1), mount(t, c, 2)
	var dirs []*os.File // outside the root's group
	for i := 0; len(dirs) < 2; i++ {
		path := fmt.Sprint(a, "/", i)
		check(t, os.Mkdir(path, 0o755))
		if c.Client(1).GroupOf(file.Ino(stat(t, path).Ino).Slot()) != 0 {
			write(t, path+"/f", "content")
			dir, err := os.Open(path)
			check(t, err)
			defer dir.Close()
			dirs = append(dirs, dir)
		}
	}
	kept, off := dirs[0], dirs[1]
	check(t, ctl(off.Name(), "trash off"))
	check(t, ctl(b, "trash 7d")) // which the first node has not seen
	c.Groups[0].Resign()
	keptErr, offErr := unix.Unlinkat(int(kept.Fd()), "f", 0), unix.Unlinkat(int(off.Fd()), "f", 0)
	c.Groups[0].Lead()
	wantErr(t, keptErr, unix.EIO)
	check(t, offErr)
	wantContent(t, kept.Name()+"/f", "content")
}

// outsideFirstGroup makes a directory with the files a and b in another group than the root's, and opens it.
func outsideFirstGroup(t *testing.T, c *datatest.Cluster, top string) int {
	for i := 0; ; i++ {
		path := fmt.Sprint(top, "/", i)
		check(t, os.Mkdir(path, 0o755))
		if c.Client(1).GroupOf(file.Ino(stat(t, path).Ino).Slot()) != 0 {
			write(t, path+"/a", "content")
			write(t, path+"/b", "content")
			return open(t, path, unix.O_DIRECTORY, 0)
		}
	}
}

func TestWithoutATrashARemovalNeedsOnlyItsOwnGroup(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 2, datatest.Groups(3))
	dir := outsideFirstGroup(t, c, mount(t, c, 1))
	var st unix.Stat_t
	check(t, unix.Fstat(dir, &st))
	eventually(t, func() error {
		if none, err := c.Client(1).Trashless(dc.WithPrincipal(t.Context(), dc.System(1)), file.Ino(st.Ino)); !none {
			return fmt.Errorf("the group does not know that there is no trash: %v", err)
		}
		return nil
	})
	c.Groups[0].Resign()
	renamed, removed := unix.Renameat(dir, "a", dir, "b"), unix.Unlinkat(dir, "b", 0)
	c.Groups[0].Lead()
	check(t, renamed)
	check(t, removed)
}

func TestARemovalThatIsTooDeepForTheTrashIsRefused(t *testing.T) {
	t.Parallel()
	a := mount(t, datatest.New(t, 1), 1)
	path := strings.Repeat("/d", file.MaxTrashDepth)
	check(t, os.MkdirAll(a+path+"/d", 0o755))
	check(t, ctl(a, "trash 7d"))
	for _, name := range []string{"/f", "/d/f", "/d/new"} {
		write(t, a+path+name, name)
	}
	check(t, unix.Unlink(a+path+"/f"))
	wantContent(t, a+"/.dc/trash"+path+"/f", "/f")
	wantErr(t, unix.Unlink(a+path+"/d/f"), unix.ENAMETOOLONG)
	wantErr(t, ctl(a+path+"/d", "remove-tree f"), unix.ENAMETOOLONG)
	wantErr(t, unix.Rename(a+path+"/d/new", a+path+"/d/f"), unix.ENAMETOOLONG)
	check(t, unix.Rename(a+path+"/d/new", a+path+"/d/free"))
	check(t, ctl(a, "remove-tree d"))
	wantContent(t, a+"/.dc/trash"+path+"/d/f", "/d/f")
}

// smallDisk mounts 64 MiB with a trash.
func smallDisk(t *testing.T, opts ...datatest.Option) string {
	a := mount(t, datatest.New(t, 1, append(opts, datatest.StoreBytes(64*dc.MiB), datatest.Care(-1))...), 1)
	check(t, ctl(a, "trash 7d"))
	return a
}

// writeWhenThereIsRoom repeats a write until the trash has made room for it.
func writeWhenThereIsRoom(t *testing.T, path, content string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; {
		if err := os.WriteFile(path, []byte(content), 0o644); !errors.Is(err, unix.ENOSPC) || time.Now().After(end) {
			check(t, err)
			return
		}
	}
}

func wantTrash(t *testing.T, top, want string) {
	t.Helper()
	wantListing(t, strings.Join(slices.Sorted(slices.Values(list(t, top+"/.dc/trash"))), " "), want)
}

// The space of the first entry is slow to come back, but the second is not needed.
func TestTrashIsEmptiedWhenSpaceRunsOut(t *testing.T) {
	t.Parallel()
	// Only the blocks of the first entry are held back.
	var slow atomic.Pointer[[]file.BlockID]
	isSlow := func(id []byte) bool {
		ids := slow.Load()
		return ids != nil && slices.ContainsFunc(*ids, func(b file.BlockID) bool { return slices.Equal(b.Bytes(), id) })
	}
	delay := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if q, ok := request.(*dcpb.BlockDeleteRequest); ok && slices.ContainsFunc(q.Blocks, isSlow) {
			return dc.Errorf(dc.Busy, "", "", "not yet")
		}
		return deliver(ctx)
	}
	c := datatest.New(t, 1, datatest.Through(delay), datatest.StoreBytes(64*dc.MiB), datatest.Care(-1))
	a := mount(t, c, 1)
	check(t, ctl(a, "trash 7d"))
	large := pattern(40 * dc.MiB)
	write(t, a+"/old", large)
	write(t, a+"/recent", "small")
	check(t, os.Remove(a+"/old"))
	check(t, os.Remove(a+"/recent"))
	slow.Store(new(c.Store(1).Blocks()))
	var emptied atomic.Pointer[time.Time]
	go func() {
		for ; t.Context().Err() == nil && emptied.Load() == nil; time.Sleep(100 * time.Millisecond) {
			if entries, err := os.ReadDir(a + "/.dc/trash"); err == nil && len(entries) < 2 {
				emptied.Store(new(time.Now()))
			}
		}
	}()
	// Writes are refused for much longer than a round takes. But one can take half a minute, and after a whole minute
	// the next round is right to begin.
	for at := emptied.Load(); at == nil || time.Since(*at) < file.TrashWait; at = emptied.Load() {
		wantErr(t, os.WriteFile(a+"/new", []byte(large), 0o644), unix.ENOSPC)
	}
	// The release of the last write goes on trying to publish it, and would take the space when that comes back.
	for err := os.Truncate(a+"/new", 0); err != nil; err = os.Truncate(a+"/new", 0) {
		wantErr(t, err, unix.ENOSPC)
	}
	slow.Store(nil)
	// This needs the first entry's space. Refused writes may still hold 24 MiB, and both must not fill the disk.
	writeWhenThereIsRoom(t, a+"/new", pattern(25*dc.MiB))
	wantTrash(t, a, "recent")
	wantErr(t, os.WriteFile(a+"/more", []byte(large), 0o644), unix.ENOSPC)
	check(t, os.Remove(a+"/new"))
}

func TestAFullDiskSparesTheTrashThatWouldFreeNothing(t *testing.T) {
	for _, groups := range []int{1, 3} {
		t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
			t.Parallel()
			a := smallDisk(t, datatest.Groups(groups))
			check(t, os.MkdirAll(a+"/snapped/a/b/c", 0o755))
			check(t, os.Mkdir(a+"/other", 0o755))
			for _, name := range []string{"/snapped/a/b/c/f", "/cloned", "/linked"} {
				write(t, a+name, pattern(dc.MiB))
			}
			write(t, a+"/other/f", pattern(40*dc.MiB)) // older than the snapshot, and not in it
			check(t, ctl(a+"/snapped", "snapshot s"))
			check(t, ctl(a, "clone cloned clone\nclone other twin"))
			check(t, os.Link(a+"/linked", a+"/link"))
			for _, name := range []string{"/snapped/a", "/cloned", "/linked", "/other", "/twin"} {
				check(t, os.RemoveAll(a+name))
			}
			writeWhenThereIsRoom(t, a+"/new", pattern(40*dc.MiB))
			wantErr(t, os.WriteFile(a+"/more", []byte(pattern(40*dc.MiB)), 0o644), unix.ENOSPC)
			wantTrash(t, a, "cloned linked snapped")
		})
	}
}

func TestAFullDiskLooksBeyondManyEntriesThatFreeNothing(t *testing.T) {
	t.Parallel()
	const links = 16_400 // more than one look at the trash finds
	a := smallDisk(t)
	write(t, a+"/kept", "")
	// The leader takes a file for open until its node's next report, and the look would then pass over it.
	write(t, a+"/large", pattern(40*dc.MiB))
	var removals errgroup.Group
	removals.SetLimit(16)
	for i := range links {
		removals.Go(func() error {
			name := fmt.Sprint(a, "/", i)
			return errors.Join(os.Link(a+"/kept", name), unix.Unlink(name))
		})
	}
	check(t, removals.Wait())
	check(t, os.Remove(a+"/large"))
	writeWhenThereIsRoom(t, a+"/new", pattern(40*dc.MiB))
	if left := len(list(t, a+"/.dc/trash")); left != links {
		t.Errorf("%d entries are left in the trash, want %d", left, links)
	}
}

func TestAFullDiskSparesAnOpenFileInTheTrashUntilItIsClosed(t *testing.T) {
	t.Parallel()
	a, large := smallDisk(t), pattern(40*dc.MiB)
	write(t, a+"/open", large)
	f, err := os.Open(a + "/open")
	check(t, err)
	check(t, os.Remove(a+"/open"))
	wantErr(t, os.WriteFile(a+"/new", []byte(large), 0o644), unix.ENOSPC)
	wantTrash(t, a, "open")
	check(t, f.Close())
	writeWhenThereIsRoom(t, a+"/new", pattern(25*dc.MiB))
	wantTrash(t, a, "")
}
