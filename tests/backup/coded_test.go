package backup

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"missingos/srv/cut"
	"missingos/tests/need"
)

const codedNodes = 5

// In these scripts, $W has the backups, and in plain/ what /dc/data/top should have.
const sameFiles = "diff -r $W/plain $M/data/top"

func TestCodedFilesAreBackedUpRestoredAndRecovered(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	need.Program(t, "jq")
	build(t)
	t.Setenv("W", t.TempDir())
	t.Setenv("DCD_CACHE", "0")
	t.Setenv("DCD_REPAIR_RATE", "1G")
	if t.Run("backup", backUpCodedFiles) {
		t.Run("small cluster", restoreOntoTooFewNodes)
		t.Run("small disks", func(t *testing.T) { recoverWithLostCode(restoreOntoSmallDisks(t)) })
	}
}

// awaitForm waits until the nodes and the code of each long extent of the file f in a directory match a pattern.
func (n node) awaitForm(dir, pattern string) {
	n.t.Helper()
	n.await(fmt.Sprintf(`where=$(awk '$2 >= 2^20' $M/data/%s/.dc/pieces/f); ! grep -vP '\t%s$' <<< $where`,
		dir, pattern))
}

// awaitRecords waits until the stores that answer have so many copies and pieces in all.
func (n node) awaitRecords(count int) {
	n.t.Helper()
	n.await(fmt.Sprintf(`dcctl data status --json | jq -e '[.stores[] | select(.state == "up").blocks | tonumber] |
debug | add == %d'`, count))
}

func (n node) awaitReplicas(count int) {
	n.t.Helper()
	n.sh(fmt.Sprint("dcctl group replicas ", count))
	n.await(fmt.Sprintf(`dcctl status --json | jq -e 'all(.groups[]; .change == "" and
[.replicas[].role] == [range(if .name == "meta" then 5 else %d end) | "voter"])'`, count))
}

func backUpCodedFiles(t *testing.T) {
	nodes, _ := upWith(t, codedNodes)
	n := nodes[0]
	n.sh("dcctl group replicas 5")
	readWhileFormsChange(n)
	n.sh(`mkdir -p $W/plain/small/off; cd $W/plain; head -c 64M /dev/urandom > f; head -c 2M /dev/urandom > small/f
mkdir -p $M/data/top/small/off; cd $M/data/top
for f in f small/f; do dd if=$W/plain/$f of=$f bs=4M conv=fsync status=none; done
echo code 3+2 after 0s > .dc/ctl; echo code off > small/off/.dc/ctl`)
	n.awaitForm("top", `3\+2`)
	n.awaitForm("top/small", `3\+2`)
	n.sh("echo code 3+2 after 30d | tee $M/data/top/{.,small}/.dc/ctl") // which a restored cluster must not wait for

	n.sh(`dcctl backup create $W/tree --new --path /dc/data/top/small
dcctl backup restore $W/tree /dc/data/top/small --to $M/data/back; diff -r $W/plain/small $M/data/back`)
	n.expect("grep -h ^code $M/data/back/{.,off}/.dc/ctl", "code 3+2 after 30d\ncode off")
	n.sh("truncate -s 0 $M/data/back/f")

	n.awaitReplicas(5)
	n.sh("for n in 4 5; do dcctl --dir $DC_DIR/.. local kill $n; done")
	n.expect("dcctl backup create $W/whole --new --json --writers 3 > $W/out; jq .writers $W/out", "3")
}

// readWhileFormsChange reads a block by entries that are out of date, and after its file was emptied.
func readWhileFormsChange(n node) {
	t := n.t
	dir, err := os.Open(n.dir) // its path may be too long for a socket's address
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	socket := fmt.Sprintf("unix:///proc/self/fd/%d/dcd.sock", dir.Fd())
	cc, err := grpc.NewClient(socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	n.sh("mkdir $M/data/d; dd if=/dev/urandom of=$M/data/d/f bs=1100K count=1 iflag=fullblock conv=fsync")
	want, err := os.ReadFile(n.path("data/d/f"))
	if err != nil {
		t.Fatal(err)
	}
	var listed []cut.Block // by all cuts so far
	readAfter := func(change func()) {
		t.Helper()
		taken, err := cut.Take(t.Context(), cc)
		if err != nil {
			t.Fatal(err)
		}
		defer taken.Close()
		err = taken.Blocks(t.Context(), func(b cut.Block) error { listed = append(listed, b); return nil })
		if err != nil {
			t.Fatal(err)
		}
		change()
		for _, b := range listed {
			b.Optional = true // as dcctl has it
			if got, err := taken.ReadBlock(t.Context(), b); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("by the entries %v: got %d bytes, %v", b.Nodes, len(got), err)
			}
		}
	}
	convert := func(setting, form string, records int) {
		t.Helper()
		n.sh("echo code " + setting + " > $M/data/d/.dc/ctl")
		n.awaitForm("d", form)
		n.awaitRecords(records)
	}
	readAfter(func() {})
	convert("2+2 after 0s", `2\+2`, 4)
	readAfter(func() {})
	convert("off", `n\d,n\d,n\d`, 3)
	readAfter(func() {})
	convert("3+2 after 0s", `3\+2`, 5)
	readAfter(func() {
		// A file from after the cut is coded and deleted meanwhile, which shows that the nodes have had their orders.
		n.sh("mkdir $M/data/d/new; cat $M/data/d/f | dd of=$M/data/d/new/f bs=4M iflag=fullblock conv=fsync")
		n.awaitForm("d/new", `3\+2`)
		n.awaitRecords(10)
		n.sh("truncate -s 0 $M/data/d/f $M/data/d/new/f")
		n.awaitRecords(5)
	})
}

// A restored is a running node of a restored cluster.
type restored struct {
	node
	id   string
	stop func(os.Signal)
}

// restoreOnto restores the whole backup, and lets nodes join until there are count. Their ids follow the old ones.
func restoreOnto(t *testing.T, count int, flags string) (nodes []restored) {
	for i := range count {
		n, setup := newNode(t), "dcd restore --from $W/whole "+flags
		if i > 0 {
			setup = "dcd join --token " + nodes[0].token()
		}
		n.sh(setup + n.setupFlags(fmt.Sprint("r", i)))
		nodes = append(nodes, restored{n, fmt.Sprint(codedNodes + 1 + i), n.run()})
	}
	t.Cleanup(func() {
		for _, n := range nodes {
			n.stop(syscall.SIGKILL)
		}
	})
	return nodes
}

func restoreOntoTooFewNodes(t *testing.T) {
	n := restoreOnto(t, 3, "")[2]
	n.awaitForm("top", `n\d+,n\d+,n\d+`)
	n.sh(sameFiles)
	n.sh(`dcctl backup restore $W/tree /dc/data/top/small --to $M/data/again > $W/out 2>&1
grep 'not kept.*code 3+2 after 30d' $W/out; diff -r $W/plain/small $M/data/again`)
}

func restoreOntoSmallDisks(t *testing.T) []restored {
	t.Setenv("DCD_STORE_SIZE", "38M") // a node's pieces take 22 MiB, and its share of three copies 40 MiB
	nodes := restoreOnto(t, codedNodes, "--defer-blocks")
	n := nodes[0]
	n.sh("dcctl group replicas 3; dcctl backup restore-blocks $W/whole")
	n.awaitForm("top", `3\+2`)
	n.awaitForm("top/small", `3\+2`)
	n.sh(sameFiles)
	return nodes
}

// recoverWithLostCode gives a file another code while one replica of data/0 is stopped, and loses the other two. The
// survivors then have one of the pieces that this file's row names, and just enough of those of the other file.
func recoverWithLostCode(nodes []restored) {
	n := nodes[0]
	n.awaitReplicas(3)
	// Only a move pins a group.
	n.await(`dcctl group move data/0 $(dcctl status --json | jq -r '
[.groups[] | select(.name == "data/0").replicas[].node] as $on |
"--from n\($on[2]) --to n\(([.nodes[].id] - $on)[0])"')`)
	n.awaitReplicas(3)
	n.await("[ $(dcctl group check data/0 | grep -c ' same$') = 3 ]")
	var replicas, others []restored
	ids := strings.Fields(n.sh(`dcctl status --json | jq -r '.groups[] | select(.name == "data/0").replicas[].node'`))
	for _, r := range nodes {
		if slices.Contains(ids, r.id) {
			replicas = append(replicas, r)
		} else {
			others = append(others, r)
		}
	}
	behind := replicas[0]
	behind.stop(syscall.SIGINT)

	n = others[0]
	named := "cut -f4 $M/data/top/{.,small}/.dc/pieces/f | tr , '\\n' | grep -vx n" + behind.id
	n.await(named) // the group may need a new leader
	n.awaitRecords(len(strings.Fields(n.sh(named))))
	const storedKiB = "du -sk $DC_DIR/blocks | cut -f1"
	for _, r := range others {
		r.sh(storedKiB + " > $W/stored" + r.id)
	}
	n.await("echo code 2+2 after 0s > $M/data/top/small/.dc/ctl")
	n.awaitForm("top/small", `2\+2`)
	// A piece of 1024 KiB replaces one of 684. The number of records ends as it began, so an old report would match.
	for _, r := range others {
		r.await(fmt.Sprintf("(( $(%s) - $(cat $W/stored%s) < 700 ))", storedKiB, r.id))
	}
	replicas[1].stop(syscall.SIGKILL)
	replicas[2].stop(syscall.SIGKILL)

	behind.sh("dcd recover --dir $DC_DIR --yes --json > $W/out")
	behind.expect(`jq -c '.files, (.groups[] | select(.name == "data/0").outcome)' $W/out`, "[]\n\"may lose writes\"")
	defer behind.run()(syscall.SIGKILL)
	behind.awaitForm("top/small", `2\+2`)
	behind.expect("grep ^code $M/data/top/small/.dc/ctl", "code 3+2 after 30d")
	behind.sh(sameFiles)
}
