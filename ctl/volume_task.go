package ctl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"missingos/ctl/internal/extract"
	"missingos/scheduler/driver/session"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// Where the task of `volume shell` or `volume import` has its volumes.
const (
	diskTarget = "/run/disk"
	dirTarget  = "/run/from"
)

// holdScript is the first process of that task. The work is done in a session, after which dcctl sends USR1. If dcctl
// has been killed, the session never comes or is hung up, and the script ends by itself.
const holdScript = `trap 'exit 0' USR1
pause() { "$@" & wait $!; }
: > .holding
for i in $(seq 120); do [ -s .session ] || pause sleep 0.5; done
[ -s .session ] || exit 1
pause tail --pid="$(cat .session)" -f /dev/null
pause sleep 10`

// sessionScript runs "$@" in the disk, once holdScript is ready for its signal.
const sessionScript = `until [ -e .holding ]; do sleep 0.02; done
echo $$ > .session && cd ` + diskTarget + ` && exec "$@"`

const notOnWorkers = "role != worker" // no full member would mount the disk afterwards

// A diskTask is a job that runs one command on a disk. Its JSON is read as a spec.
type diskTask struct {
	Name        string                `json:"name"`
	User        string                `json:"user,omitzero"`
	Volumes     map[string]diskVolume `json:"volumes"`
	Constraints []string              `json:"constraints,omitempty"`
	MemoryLimit string                `json:"memory-limit"`

	timeout time.Duration
}

type diskVolume struct {
	Source   string `json:"source"`
	Disk     string `json:"disk,omitzero"`
	ReadOnly bool   `json:"read-only,omitzero"`
	Ino      uint64 `json:"inode,omitzero"` // since another user may change where Source leads
}

func (t *diskTask) addFlags(fs *flag.FlagSet) {
	fs.StringVar(&t.MemoryLimit, "memory", "1G", "memory limit of the task, a `size`")
	fs.DurationVar(&t.timeout, "timeout", 5*time.Minute, "give up if the task has not started in this `time`")
}

// run returns the command's status as an exitError, or nil for 0, and either only when the disk is synced.
func (t *diskTask) run(ctx context.Context, env, streams *Env, command []string, terminal bool) error {
	dir, err := t.submit(ctx, *env)
	if err != nil {
		return err
	}
	defer env.removeJob(dir)
	attempt, err := t.awaitStart(ctx, env, dir)
	if err != nil {
		return err
	}
	start := &session.Start{Command: slices.Concat([]string{"/bin/sh", "-c", sessionScript, "dcctl"}, command)}
	err = streams.runSession(ctx, t.Name, "0", start, terminal)
	status, exited := errors.AsType[exitError](err)
	if !exited {
		if task, _ := firstTask(env, dir); ctx.Err() == nil && task.Reason != "" {
			return fmt.Errorf("the task has ended: %s", task.Reason)
		}
		return cmp.Or(ctx.Err(), err)
	}
	if err := finishTask(ctx, env, dir, attempt); err != nil || status == 0 {
		return err
	}
	return status
}

func (t *diskTask) submit(ctx context.Context, env Env) (string, error) {
	if env.isBefore015(ctx) {
		for target, v := range t.Volumes {
			v.Ino = 0
			t.Volumes[target] = v
		}
	}
	text, _ := json.Marshal(struct {
		*diskTask
		Command  []string `json:"command"`
		OwnUsers bool     `json:"own-users"`
		Expand   bool     `json:"expand"`
		CPU      string   `json:"cpu"`
		Memory   string   `json:"memory"`
	}{t, []string{"/bin/sh", "-c", holdScript}, true, false, "0.01", "16M"}) // it must fit beside the disk's tasks
	env.Stdin = bytes.NewReader(text)
	return env.submit(ctx, "-")
}

// firstTask returns the zero value while the job has no task.
func firstTask(env *Env, dir string) (task taskResult, _ error) {
	tasks, err := env.readTable(dir + "/ps")
	if err != nil || len(tasks.rows) == 0 {
		return task, err
	}
	text, _ := json.Marshal(tasks.object(tasks.rows[0]))
	err = json.Unmarshal(text, &task)
	return task, err
}

func (t *diskTask) awaitStart(ctx context.Context, env *Env, dir string) (attempt int, _ error) {
	defer env.showLine("")
	for began := time.Now(); retry.Sleep(ctx, lookEvery/2); {
		switch task, err := firstTask(env, dir); {
		case err != nil:
			return 0, err
		case task.State == "running":
			return task.Attempt, nil
		case isEnd(task.State):
			return 0, errors.New(cmp.Or(task.Reason, "the task has "+task.State))
		case time.Since(began) > t.timeout:
			return 0, fmt.Errorf("the task has not started in %v (--timeout): %s", t.timeout,
				cmp.Or(strings.TrimSpace(whyOf(dir)), task.Reason, task.State))
		case time.Since(began) > whyAfter:
			why, _, _ := strings.Cut(whyOf(dir), "\n")
			env.showLine(cmp.Or(why, "mounting the disk"))
		}
	}
	return 0, ctx.Err()
}

// finishTask ends holdScript. The success of a later attempt would say nothing about what this one has written.
func finishTask(ctx context.Context, env *Env, dir string, attempt int) error {
	_ = tellJob(dir, "signal USR1") // or it ends a little later
	return env.awaitExit(ctx, dir, attempt)
}

// A dataPath is an existing directory without symbolic links.
type dataPath struct {
	local string // on this machine
	spec  string // as specs name it; empty outside /dc/data
	owner fileOwner
	ino   uint64
	dir   *os.File // stays the same directory if another user changes the path
}

type fileOwner struct{ uid, gid uint32 }

func (o fileOwner) String() string { return fmt.Sprintf("%d:%d", o.uid, o.gid) }

func fileOwnerOf(info fs.FileInfo) fileOwner {
	st := info.Sys().(*syscall.Stat_t)
	return fileOwner{st.Uid, st.Gid}
}

// findDir takes a path of this machine, or one that begins with /dc/data wherever the tree is mounted.
func (a scratchArea) findDir(name string) (p dataPath, err error) {
	if strings.HasPrefix(name+"/", jobspec.DataPath) {
		name = a.mount + strings.TrimPrefix(name, "/dc")
	}
	if p.dir, err = extract.OpenPath(name + "/."); err != nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}
	info, err := p.dir.Stat()
	if err != nil {
		return p, err
	}
	p.owner, p.ino = fileOwnerOf(info), inodeOf(info)
	inside, ok := belowMount(a.mount, name)
	if !ok || !jobspec.Within(inside, "data") {
		p.local, err = filepath.EvalSymlinks(name)
		return p, err
	}
	if strings.Contains(inside, "$") || !utf8.ValidString(inside) {
		return p, fmt.Errorf("%q cannot be the source of a volume, whose path is UTF-8 without $; rename it", name)
	}
	p.local, p.spec = filepath.Join(a.mount, inside), "/dc/"+inside
	return p, nil
}

// caller returns who this process is in the mount, which a login changes.
func (a scratchArea) caller() (fileOwner, error) {
	var who struct{ UID, GID uint32 }
	err := readStatus(a.mount+"/.dc/whoami", &who)
	return fileOwner{who.UID, who.GID}, err
}

// diskCell returns "" for a disk that is not listed.
func (e *Env) diskCell(source, column string) string {
	t, err := e.readTable("jobs/.dc/disks")
	for i := 0; err == nil && i < len(t.rows); i++ {
		if name, _ := url.PathUnescape(t.cell(t.rows[i], "volume")); name == source {
			return t.cell(t.rows[i], column)
		}
	}
	return ""
}

// forgetVolume takes a source that is about to go off `volume ls`. If that fails, the leader does it later.
func (e *Env) forgetVolume(source string) {
	if e.diskCell(source, "state") == "free" {
		ctl, _ := e.inTree("jobs/.dc/volumes.ctl")
		_ = os.WriteFile(ctl, []byte("rm "+url.PathEscape(source)+"\n"), 0)
	}
}
