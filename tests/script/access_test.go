package script

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// An audience is who may do something. Each includes the ones before it.
type audience int

const (
	nobody audience = iota
	rootOnly
	owner
	everybody
)

// A controlFile is a file of /dc that the daemon provides, and who may use it.
type controlFile struct {
	path          string // below the mount; NAME stands for what the owner has made, PROCESS for its task
	read, write   audience
	harmlessWrite string
}

// controlFiles has a row for every control file of every tree. Everything called NAME was made by the owner, with mode
// 0755.
var controlFiles = []controlFile{
	{".dc/ctl", everybody, everybody, "forget-errors"}, // a caller's own
	{".dc/errors", everybody, nobody, ""},
	{".dc/stat", everybody, nobody, ""},
	{".dc/stat.json", everybody, nobody, ""},
	{".dc/whoami", everybody, nobody, ""},
	{".dc/whoami.json", everybody, nobody, ""},

	{"nodes/.dc/ctl", everybody, rootOnly, "# nothing"},
	{"nodes/.dc/addresses", everybody, nobody, ""},
	{"nodes/.dc/addresses.json", everybody, nobody, ""},
	{"nodes/n1/ctl", everybody, rootOnly, "label NAME="},
	{"nodes/n1/status", everybody, nobody, ""},
	{"nodes/n1/status.json", everybody, nobody, ""},

	{"auth/audit", rootOnly, nobody, ""},
	{"auth/authorities", everybody, rootOnly, noWrite},
	{"auth/check", everybody, everybody, "user:0 read /dc"},
	{"auth/ctl", everybody, rootOnly, "mode open"},
	{"auth/groups/admin", everybody, rootOnly, noWrite},
	{"auth/login", everybody, everybody, "statement root"},
	{"auth/names.json", everybody, nobody, ""},
	{"auth/policy", everybody, rootOnly, noWrite},
	{"auth/protocols/etcd/ca.pem", everybody, nobody, ""},
	{"auth/protocols/etcd/ctl", everybody, rootOnly, "stop"},
	{"auth/protocols/etcd/keys", rootOnly, nobody, ""},
	{"auth/protocols/etcd/status", everybody, nobody, ""},
	{"auth/protocols/etcd/status.json", everybody, nobody, ""},
	{"auth/protocols/kafka/ca.pem", everybody, nobody, ""},
	{"auth/protocols/kafka/ctl", everybody, rootOnly, "stop"},
	{"auth/protocols/kafka/keys", rootOnly, nobody, ""},
	{"auth/protocols/kafka/status", everybody, nobody, ""},
	{"auth/protocols/kafka/status.json", everybody, nobody, ""},
	{"auth/s3-audit", rootOnly, rootOnly, `{"act":"test","result":"ok"}`},
	{"auth/seal", rootOnly, rootOnly, "seal YQ=="},
	{"auth/secrets/.dc/status", everybody, nobody, ""},
	{"auth/sessions", everybody, nobody, ""}, // a caller's own
	{"auth/sessions.json", everybody, nobody, ""},
	{"auth/users/NAME/ctl", everybody, rootOnly, "enable"},
	{"auth/users/NAME/id", everybody, nobody, ""},
	{"auth/users/NAME/keys", everybody, rootOnly, noWrite},
	{"auth/users/NAME/status", everybody, nobody, ""},
	{"auth/users/NAME/status.json", everybody, nobody, ""},

	{"lock/.dc/ctl", everybody, rootOnly, "history-age unlimited"},
	{"lock/.dc/events", everybody, nobody, ""},
	{"lock/.dc/locks", everybody, nobody, ""},
	{"lock/.dc/session", everybody, nobody, ""},
	{"lock/.dc/session.json", everybody, nobody, ""},
	{"lock/.dc/sessions", everybody, nobody, ""},
	{"lock/.dc/stat", everybody, nobody, ""},
	{"lock/.dc/stat.json", everybody, nobody, ""},
	{"lock/.dc/txn", everybody, everybody, `{"do":[{"get":"NAME"}]}`},
	{"lock/.dc/watch", everybody, everybody, "progress"},
	{"lock/NAME/.dc/ctl", everybody, owner, "ephemeral off"},
	{"lock/NAME/.dc/events", everybody, nobody, ""},
	{"lock/NAME/.dc/locks", everybody, nobody, ""},
	{"lock/NAME/.dc/watch", everybody, everybody, "progress"},

	{"kv/.dc/trash/NAME/.dc/stat", owner, nobody, ""},
	{"kv/.dc/trash/NAME/.dc/stat.json", owner, nobody, ""},
	{"kv/.dc/trash/NAME/contents", nobody, nobody, ""},
	{"kv/NAME/.dc/ctl", everybody, owner, "history 1m"},
	{"kv/NAME/.dc/load", owner, owner, "row\tvalue"},
	{"kv/NAME/.dc/ranges", everybody, nobody, ""},
	{"kv/NAME/.dc/scan", everybody, everybody, "limit=1"},
	{"kv/NAME/.dc/search", everybody, everybody, "index=none word"},
	{"kv/NAME/.dc/stat", everybody, nobody, ""},
	{"kv/NAME/.dc/stat.json", everybody, nobody, ""},
	{"kv/NAME/.dc/top", everybody, nobody, ""},
	{"kv/NAME/.dc/txn", owner, owner, `{"do":[{"delete":"none"}]}`},
	{"kv/NAME/.dc/watch", everybody, everybody, "progress"},

	{"data/.dc/ctl", everybody, everybody, "# each command is checked as rm -r would be"},
	{"data/.dc/watch", everybody, nobody, ""},
	{"data/NAME/.dc/watch", everybody, nobody, ""},
	{"data/.dc/locks", everybody, nobody, ""},
	{"data/.dc/writeback", everybody, nobody, ""},
	{"data/.dc/writeback.json", everybody, nobody, ""},
	{"data/.dc/cache", everybody, nobody, ""},
	{"data/.dc/cache.json", everybody, nobody, ""},
	{"data/.dc/stat", everybody, nobody, ""},
	{"data/.dc/stat.json", everybody, nobody, ""},
	{"data/NAME/.dc/ctl", everybody, owner, "remove-tree UID"},
	{"data/NAME/.dc/stat", everybody, nobody, ""},
	{"data/NAME/.dc/stat.json", everybody, nobody, ""},

	{"topics/NAME/log", everybody, owner, "message"},
	{"topics/NAME/tail", everybody, nobody, ""},
	{"topics/NAME/p/0/log", everybody, owner, "message"},
	{"topics/NAME/.dc/ctl", everybody, owner, "# nothing"},
	{"topics/NAME/.dc/fetch", everybody, everybody, "limit=1"},
	{"topics/NAME/.dc/partitions", everybody, nobody, ""},
	{"topics/NAME/.dc/produce", owner, owner, `{"value":"message"}`},
	{"topics/NAME/.dc/stat", everybody, nobody, ""},
	{"topics/NAME/.dc/stat.json", everybody, nobody, ""},
	{"topics/NAME/groups/g/.dc/consume", everybody, everybody, noWrite},
	{"topics/NAME/groups/g/README", everybody, nobody, ""},
	{"topics/NAME/groups/g/ack", nobody, owner, ""},
	{"topics/NAME/groups/g/ctl", everybody, owner, "# nothing"},
	{"topics/NAME/groups/g/extend", nobody, owner, ""},
	{"topics/NAME/groups/g/lag", everybody, nobody, ""},
	{"topics/NAME/groups/g/members", everybody, nobody, ""},
	{"topics/NAME/groups/g/nack", nobody, owner, ""},
	{"topics/NAME/groups/g/next", everybody, nobody, ""},
	{"topics/NAME/groups/g/offset", everybody, owner, "0"},
	{"topics/NAME/groups/g/partitions", everybody, nobody, ""},
	{"topics/NAME/groups/g/stat", everybody, nobody, ""},
	{"topics/NAME/groups/g/stat.json", everybody, nobody, ""},
	{"topics/NAME/groups/g/take", everybody, nobody, ""},
	{"topics/NAME/groups/g/take.json", everybody, nobody, ""},

	{"debug/NAME/ctl", owner, owner, "thaw"},
	{"debug/NAME/stacks", owner, nobody, ""},
	{"debug/NAME/stacks.json", owner, nobody, ""},
	{"debug/NAME/status", owner, nobody, ""},
	{"debug/NAME/status.json", owner, nobody, ""},
	{"debug/NAME/waits", owner, nobody, ""},
	{"debug/NAME/waits.json", owner, nobody, ""},
	{"debug/NAME/when", owner, owner, "log never"},

	{"jobs/new", everybody, everybody, noWrite},
	{"jobs/plan", everybody, everybody, "#!/bin/sh"},
	{"jobs/rejected", everybody, nobody, ""},
	{"jobs/.dc/ctl", everybody, rootOnly, "quota 54321"},
	{"jobs/.dc/gpus", everybody, nobody, ""},
	{"jobs/.dc/images", everybody, nobody, ""},
	{"jobs/.dc/images.ctl", everybody, everybody, "# nothing"},
	{"jobs/.dc/nodes", everybody, nobody, ""},
	{"jobs/.dc/nodes.json", everybody, nobody, ""},
	{"jobs/.dc/problems", everybody, nobody, ""},
	{"jobs/.dc/ps", everybody, nobody, ""},
	{"jobs/.dc/query", everybody, everybody, "{}"},
	{"jobs/.dc/restored", everybody, nobody, ""},
	{"jobs/.dc/disks", everybody, nobody, ""},
	{"jobs/.dc/volumes", everybody, nobody, ""},
	{"jobs/.dc/volumes.ctl", everybody, everybody, "# nothing"},
	{"jobs/NAME/ctl", everybody, owner, "# nothing"},
	{"jobs/NAME/events", everybody, nobody, ""},
	{"jobs/NAME/log", owner, nobody, ""},
	{"jobs/NAME/ps", everybody, nobody, ""},
	{"jobs/NAME/results", owner, nobody, ""},
	{"jobs/NAME/spec", owner, owner, noWrite},
	{"jobs/NAME/spec.yaml", owner, nobody, ""},
	{"jobs/NAME/status", everybody, nobody, ""},
	{"jobs/NAME/status.json", everybody, nobody, ""},
	{"jobs/NAME/versions/1", owner, nobody, ""},
	{"jobs/NAME/wait", everybody, nobody, ""},
	{"jobs/NAME/warnings", owner, nobody, ""},
	{"jobs/NAME/why", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/ctl", everybody, owner, "# nothing"},
	{"jobs/NAME/tasks/0/env", owner, nobody, ""},
	{"jobs/NAME/tasks/0/exec", owner, owner, noWrite},
	{"jobs/NAME/tasks/0/exit", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/node", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/pid", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/session", owner, owner, noWrite},
	{"jobs/NAME/tasks/0/stack", owner, nobody, ""},
	{"jobs/NAME/tasks/0/status", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/status.json", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/stderr", owner, nobody, ""},
	{"jobs/NAME/tasks/0/stdout", owner, nobody, ""},
	{"jobs/NAME/tasks/0/usage", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/usage.json", everybody, nobody, ""},
	{"jobs/NAME/tasks/0/wait", everybody, nobody, ""},

	{"proc/.dc/ps", everybody, nobody, ""},
	{"proc/.dc/ps.json", everybody, nobody, ""},
	{"proc/.dc/query", everybody, everybody, "tasks"},
	{"proc/PROCESS/cmdline", everybody, nobody, ""},
	{"proc/PROCESS/ctl", everybody, owner, "signal 0"},
	{"proc/PROCESS/environ", owner, nobody, ""},
	{"proc/PROCESS/fd", owner, nobody, ""},
	{"proc/PROCESS/stack", owner, nobody, ""},
	{"proc/PROCESS/status", everybody, nobody, ""},
	{"proc/PROCESS/status.json", everybody, nobody, ""},
	{"proc/PROCESS/usage", everybody, nobody, ""},
	{"proc/PROCESS/usage.json", everybody, nobody, ""},
	{"metrics/alerts", everybody, nobody, ""},
	{"metrics/alerts.json", everybody, nobody, ""},
	{"metrics/cluster", everybody, nobody, ""},
	{"metrics/jobs/NAME", everybody, nobody, ""},
	{"metrics/nodes/n1", everybody, nobody, ""},
	{"metrics/notify", rootOnly, rootOnly, "# no receiver"},
	{"metrics/query", everybody, everybody, "up"},

	{"log/all", everybody, everybody, "a line"}, // each reads their own lines
	{"log/tail", everybody, nobody, ""},
	{"log/job/NAME", everybody, nobody, ""},
	{"log/node/n1", everybody, nobody, ""},
	{"log/.dc/ctl", everybody, rootOnly, "retention 7d"},
	{"log/.dc/query", everybody, everybody, "limit=1"},
	{"log/.dc/stat", everybody, nobody, ""},
	{"log/.dc/stat.json", everybody, nobody, ""},

	{"trace/live", everybody, everybody, "op=ioctl"}, // all show only the caller's own operations
	{"trace/slow", everybody, nobody, ""},
	{"trace/slow.json", everybody, nobody, ""},
	{"trace/.dc/slow", everybody, everybody, "errors"},
	{"trace/.dc/ctl", everybody, rootOnly, "on"},

	{"svc/.dc/prometheus.json", everybody, nobody, ""},
	{"svc/.dc/register", everybody, everybody, "registered-UID-NAME 80"},
	{"svc/NAME", everybody, nobody, ""},
	{"svc/_wait/NAME", everybody, nobody, ""},
}

// noWrite is for files in which every request starts something: they are only opened for writing.
const noWrite = "-"

// controlDirs are searched for files that have no row.
var controlDirs = []string{
	".dc", "nodes/.dc", "nodes/n1", "lock/.dc", "lock/NAME/.dc", "kv/NAME/.dc", "data/.dc", "data/NAME/.dc",
	"topics/NAME", "topics/NAME/.dc", "topics/NAME/groups/g/.dc", "jobs", "jobs/.dc", "jobs/NAME", "svc/.dc",
	"log/.dc", "auth", "auth/secrets/.dc",
	"proc/.dc", "proc/PROCESS",
	"trace", "trace/.dc",
	"debug/NAME",
}

// userContent are the directories in those that show users' files, which have modes of their own.
var userContent = []string{"at", "stale", "where", "files", "trash", "snapshots"}

const ownerUID, otherUID = 54321, 54322

const makeOwned = `set -e; umask 022
mkdir kv/NAME; printf 'trash 1h\ndrop\n' > kv/NAME/.dc/ctl
mkdir {lock,kv,data,topics}/NAME topics/NAME/groups/g data/NAME/{0,54321,54322}
printf '#!/bin/sh\n#dc name=NAME type=service\nexec sleep 600\n' > jobs/new
until grep -qs '^[0-9]' jobs/NAME/tasks/0/pid; do sleep 0.1; done`

const findProcess = `p=$(cat jobs/NAME/tasks/0/node)/$(cat jobs/NAME/tasks/0/pid)
until grep -qs '^command sleep' proc/$p/status; do sleep 0.1; done; echo $p`

const removeOwned = `echo drop > kv/NAME/.dc/ctl; echo drop > topics/NAME/.dc/ctl; rm -r {lock,data}/NAME
echo kill > jobs/NAME/ctl; cat jobs/NAME/wait >/dev/null; rmdir kv/.dc/trash/NAME jobs/NAME auth/users/NAME`

func TestEveryControlFileAgainstOwnerOtherUserAndRoot(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs real daemons, and only root can act as other users")
	}
	t.Parallel()
	c := up(t, 20*time.Second)
	tree := userTree{mount: c.Mount(1), name: fmt.Sprintf("access-%d-%d", os.Getpid(), serial.Add(1))}
	t.Cleanup(func() {
		if out, err := tree.shell(0, removeOwned); err != nil {
			t.Errorf("removing what the test made: %v\n%s", err, out)
		}
	})
	if out, err := tree.shell(ownerUID, makeOwned); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if out, err := tree.shell(0, "mkdir auth/users/NAME"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	process, err := tree.shell(ownerUID, findProcess)
	if tree.process = strings.TrimSpace(process); err != nil {
		t.Fatalf("%v\n%s", err, process)
	}
	for _, path := range tree.controlFiles(t) {
		if !slices.ContainsFunc(controlFiles, func(f controlFile) bool { return f.path == path }) {
			t.Errorf("%s has no row in controlFiles: decide who may read and write it", path)
		}
	}
	for _, user := range []struct {
		uid uint32
		in  audience // the smallest that it belongs to
	}{{ownerUID, owner}, {otherUID, everybody}, {0, rootOnly}} {
		for _, f := range controlFiles {
			if user.uid != 0 || f.read != nobody { // the kernel lets root open anything
				tree.try(t, user.uid, f.read >= user.in, "exec 3<"+f.path)
			}
			write := fmt.Sprintf("dd of=%s conv=notrunc,nocreat status=none <<<'%s'", f.path, f.harmlessWrite)
			if f.harmlessWrite == noWrite {
				write = fmt.Sprintf("exec 3<>%s", f.path)
			}
			tree.try(t, user.uid, f.write >= user.in, strings.ReplaceAll(write, "UID", fmt.Sprint(user.uid)))
		}
	}
}

// A userTree is a mount, and the name of what the owner has made in each of its trees.
type userTree struct {
	mount, name string
	process     string // NODE/PID of the owner's task
}

// expand replaces the placeholders of a path or script.
func (u userTree) expand(text string) string {
	return strings.NewReplacer("NAME", u.name, "PROCESS", u.process).Replace(text)
}

// shell runs a script as a user, in the mount.
func (u userTree) shell(uid uint32, script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), sessionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", "cd "+u.mount+" || exit\n"+u.expand(script))
	cmd.Dir, cmd.Env, cmd.WaitDelay = "/", append(os.Environ(), "LC_ALL=C"), time.Second
	cmd.SysProcAttr = newSession()
	cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uid, Gid: uid}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// try checks that a command succeeds if it is allowed, and is refused for want of permission if not. Root gets past the
// kernel, so a file that nobody may write can refuse it with any error.
func (u userTree) try(t *testing.T, uid uint32, allowed bool, command string) {
	t.Helper()
	out, err := u.shell(uid, command)
	refused := strings.Contains(out, "Permission denied") || strings.Contains(out, "Operation not permitted") || uid == 0
	refused = refused || strings.Contains(command, "kv/.dc/trash/") && strings.Contains(out, "No such file") // hidden
	if allowed && err != nil || !allowed && (err == nil || !refused) {
		t.Errorf("uid %d: %s: got %v %q, want allowed: %v", uid, command, err, out, allowed)
	}
}

// controlFiles lists the files in controlDirs.
func (u userTree) controlFiles(t *testing.T) (paths []string) {
	t.Helper()
	for _, dir := range controlDirs {
		top := u.expand(dir)
		err := fs.WalkDir(os.DirFS(u.mount), top, func(path string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case !d.IsDir():
				paths = append(paths, strings.NewReplacer(u.name, "NAME", u.process, "PROCESS").Replace(path))
			case slices.Contains(userContent, d.Name()), filepath.Dir(path) == "jobs" && path != top:
				return fs.SkipDir
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	return paths
}
