package backup

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"filippo.io/age"

	"missingos/srv/pki"
	"missingos/tests/need"
)

// A taken is a backup, and the steps of the ledger between which it was made.
type taken struct {
	flags       string // that select it
	least, most int
}

// given are the greatest numbers that a cluster has given out.
type given struct{ token, version uint64 }

func TestABackupUnderLoadRestoresWhole(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	need.Program(t, "jq", "getfattr", "flock")
	build(t)
	old, lose := up(t)
	release := prepare(old[0])
	bank := startBank(t, old)
	prepareHistory(old[0])
	plain, encrypted := filepath.Join(t.TempDir(), "plain"), filepath.Join(t.TempDir(), "encrypted")
	backups := []taken{take(bank, plain, "", "")}
	for i := 0; long && i < 3; i++ {
		backups = append(backups, take(bank, plain, "", ""))
	}
	recipient, file := newIdentity(t)
	backups = append(backups, take(bank, encrypted, "--encrypt-to "+recipient, "--identity "+file))
	restoreParts := takeToS3(bank)
	bank.stop()
	restoreParts(old[2])
	fence, ack := release()
	before := give(old[0]) // after the backups
	token := old[0].token()
	lose()

	var refusing sync.WaitGroup
	defer refusing.Wait()
	refusing.Go(func() { t.Run("refusals", func(t *testing.T) { checkRefusals(t, plain) }) })
	for i, b := range backups {
		t.Run(fmt.Sprint("backup", i), func(t *testing.T) {
			n := newNode(t)
			restore := "dcd restore " + b.flags + n.setupFlags("first")
			if i == 0 {
				killRestore(n, restore)
			}
			n.sh(restore)
			n.refuses(restore, "not empty")
			stop := n.run()
			if status, _ := n.try("dcctl status"); strings.Contains(status, "is to join") {
				t.Errorf("the only node is not a member of its groups:\n%s", status)
			}
			audit(n, b.least, b.most)
			checkJobs(n)
			checkHistory(n)
			checkLocksAndTopics(n, fence, ack)
			before = checkNumbers(n, before)
			n.await("dcctl data check --read")
			if i == 0 {
				checkOldClusterStaysOut(n, old[1].dir, token)
				audit(growAndLose(n, stop), b.least, b.most)
			}
		})
	}
}

// prepare gives the cluster jobs, locks and deliveries. They are held until release is called, which returns the
// lock's fencing token and the id of the delivery.
func prepare(n node) (release func() (fence, ack string)) {
	n.sh(`
printf 'name: web\ntype: service\ncommand: [sh, -c, "echo $DC_FENCE; exec sleep 1000"]\n' > $M/jobs/new
printf 'name: tick\ntype: cron\nschedule: "@every 1h"\ncommand: [sleep, "1000"]\n' > $M/jobs/new
echo start > $M/jobs/tick/ctl
printf 'name: later\nafter: [web]\ncommand: ["true"]\n' > $M/jobs/new
mkdir $M/lock/members $M/kv/fenced $M/topics/queue $M/topics/queue/groups/workers
echo ephemeral > $M/lock/members/.dc/ctl
echo 'visibility 12h' > $M/topics/queue/groups/workers/ctl
seq 3 > $M/topics/queue/log
read -r done < $M/topics/queue/groups/workers/take; echo "$done" > $M/topics/queue/groups/workers/ack`)
	ack := n.sh(`read -r id rest < $M/topics/queue/groups/workers/take; echo $id`)
	n.await("grep -qx 'running 1' $M/jobs/web/status")
	var held []*os.File
	for _, name := range []string{"lock/leader", "lock/members/one", "data/locked"} {
		f, err := os.Create(filepath.Join(n.mount, name))
		if err == nil {
			n.t.Cleanup(func() { _ = f.Close() })
			err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
		}
		if err != nil {
			n.t.Fatal(err)
		}
		held = append(held, f)
	}
	fence := strconv.FormatUint(number(n, "user.dc.fence", "lock/leader"), 10) + "@leader"
	n.sh(fencedWrite(fence))
	return func() (string, string) {
		for _, f := range held {
			_ = f.Close()
		}
		n.sh("for job in web tick; do echo kill > $M/jobs/$job/ctl; done; cat $M/jobs/{web,tick/runs/2}/wait")
		return fence, ack
	}
}

func fencedWrite(fence string) string {
	return fmt.Sprintf(`exec 3<> $M/kv/fenced/.dc/txn
echo '{"fence":%q,"do":[{"put":"k","value":"v"}]}' >&3; cat <&3`, fence)
}

func number(n node, attribute, path string) uint64 {
	n.t.Helper()
	v, err := strconv.ParseUint(n.sh("getfattr --absolute-names --only-values -n "+attribute+" $M/"+path), 10, 64)
	if err != nil {
		n.t.Fatal(err)
	}
	return v
}

func newIdentity(t *testing.T) (recipient, file string) {
	//lint:ignore SA1019 backups may have X25519 keys
	id, err := age.GenerateX25519Identity()
	file = filepath.Join(t.TempDir(), "identity")
	if err == nil {
		err = os.WriteFile(file, []byte(id.String()+"\n"), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return id.Recipient().String(), file
}

func take(b *bank, dest, createFlags, restoreFlags string) taken {
	b.busy()
	least := int(b.steps.Load())
	out := b.nodes[1].sh(fmt.Sprintf("dcctl backup create --json %s %s 2> %s || cat %[3]s", createFlags, dest,
		filepath.Join(b.t.TempDir(), "log")))
	var made struct{ ID string }
	if err := json.Unmarshal([]byte(out), &made); err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}
	return taken{fmt.Sprintf("--from %s --backup %s %s", dest, made.ID, restoreFlags), least, int(b.steps.Load()) + 1}
}

// give has the cluster give out a fencing token and a row version.
func give(n node) given {
	n.sh("echo x > $M/kv/bank/i; flock $M/lock/leader sh -c 'echo x > $M/lock/after'")
	g := given{number(n, "user.dc.version", "lock/after"), number(n, "user.dc.version", "kv/bank/i")}
	n.sh("rm $M/kv/bank/i")
	return g
}

func checkNumbers(n node, before given) given {
	n.refuses(fmt.Sprintf("echo from=%d | dcctl call $M/kv/bank/.dc/watch", before.version), "not kept any more")
	n.refuses(fmt.Sprintf("cat $M/lock/.dc/at/%d/ledger", before.token), "Stale file handle")
	now := give(n)
	if now.token <= before.token || now.version <= before.version || max(now.token, now.version) >= 1<<53 {
		n.t.Errorf("the restored cluster gives out %+v, want more than %+v and less than 2^53", now, before)
	}
	n.await(fmt.Sprintf("[ $(cat $M/jobs/web/tasks/0/stdout) -gt %d ]", before.token))
	return now
}

func checkJobs(n node) {
	n.expect("grep -h '^phase' $M/jobs/{web,tick,later}/status $M/jobs/tick/runs/2/status | uniq", "phase stopped")
	n.expect("cat $M/jobs/web/tasks/0/stdout", "") // it was on a node of the old cluster
	n.sh("grep -q 'restored from a backup' $M/jobs/later/status; dcctl job start web; dcctl job start tick")
	n.await("grep -qx 'running 1' $M/jobs/web/status")
	n.expect("grep '^phase' $M/jobs/tick/status", "phase running")
}

func checkLocksAndTopics(n node, fence, ack string) {
	n.refuses(fencedWrite(fence), "Stale file handle")
	n.expect("ls $M/lock/members; flock -n $M/lock/leader flock -n $M/data/locked echo free", "free")
	n.expect(`cd $M/topics/queue/groups/workers; cat offset; read -r id message < take; echo $message`, "1\n2")
	n.refuses("echo "+ack+" > $M/topics/queue/groups/workers/ack", "Stale file handle")
}

// checkOldClusterStaysOut points a join token and a node of the old cluster at the restored one.
func checkOldClusterStaysOut(n node, oldDir, oldToken string) {
	address := n.sh("dcctl status --json | jq -r '.nodes[0].address'")
	token, err := pki.ParseToken(oldToken)
	if err != nil {
		n.t.Fatal(err)
	}
	token.Addresses = []string{address}
	n.refuses("dcd join --token "+token.String()+newNode(n.t).setupFlags("stranger"), "another cluster")

	old := node{n.t, oldDir, filepath.Join(oldDir, "dc")}
	stop := old.start("--no-mount", "--peer", address)
	defer stop(syscall.SIGKILL)
	old.await("grep -q 'node runs' $DC_DIR.log") // it has visited its --peer by then
	n.expect("ls $M/nodes", "first")
}

// growAndLose lets two nodes join, waits until they have everything, and kills the first.
func growAndLose(first node, stop func(os.Signal)) node {
	var joined node
	for _, name := range []string{"second", "third"} {
		joined = newNode(first.t)
		first.sh("dcd join --token " + first.token() + joined.setupFlags(name))
		joined.run()
	}
	first.await(`
dcctl status --json | jq -e '[.groups[] | [.replicas[] | select(.role == "voter")] | length] | min == 3'
dcctl status; dcctl data status; dcctl data check`)
	first.sh("echo kill > $M/jobs/web/ctl; cat $M/jobs/web/wait")
	stop(syscall.SIGKILL)
	joined.await("echo x > $M/kv/fenced/k; echo x > $M/lock/after; ls $M/data/{a,i,r}; cat $M/topics/ledger/log")
	return joined
}

func checkRefusals(t *testing.T, dest string) {
	n, spare := newNode(t), filepath.Join(t.TempDir(), "copy")
	from := func(dest string) string { return "dcd restore --from " + dest + n.setupFlags("first") }
	untouched := func() { t.Helper(); n.sh("[ ! -e $DC_DIR ]") }

	n.refuses(from(t.TempDir()), "backup")
	n.refuses(from(dest)+" --backup 999", "999")
	n.refuses(from(dest)+" --reserve 1000T --no-space-check", "a smaller --reserve")
	untouched()
	for _, damage := range []string{
		"truncate -s -1 $f",
		"rm $f",
		"dd if=/dev/zero of=$f bs=1 count=64 seek=5000 conv=notrunc status=none",
	} {
		object := n.sh(fmt.Sprintf(`rm -rf %[2]s; cp -a %[1]s %[2]s
f=$(find %[2]s -type f -printf '%%s %%p\n' | sort -n | tail -n 1 | cut -d' ' -f2); chmod u+w $f; %[3]s; basename $f`,
			dest, spare, damage))
		n.refuses(from(spare), object)
		untouched()
	}

	n.refuses("mkdir $DC_DIR; echo mine > $DC_DIR/notes; "+from(dest), `not empty (it has "notes")`)
	n.expect("ls -A $DC_DIR; cat $DC_DIR/notes", "notes\nmine")
}

// killRestore kills a restore when it has made the node's identity. If it finishes first, that is tried again.
func killRestore(n node, restore string) {
	n.await("rm -rf $DC_DIR; " + restore + ` &
until [ -e $DC_DIR/restoring.tmp/node.json ] || ! kill -0 $!; do :; done; kill -9 $!; wait; [ -e $DC_DIR/RESTORING ]`)
	n.refuses("dcd run --dir $DC_DIR --no-mount", "has not finished")
	n.refuses("dcd init --dir $DC_DIR", "has not finished")
}
