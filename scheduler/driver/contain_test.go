package driver

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/tests/need"
)

func (r *rig) contained(directives, script string) *Task {
	for _, gap := range r.ContainmentGaps() {
		lacksDisk := strings.Contains(directives, "disk") && strings.Contains(gap, "disk")
		if lacksDisk || strings.Contains(gap, "user namespaces") {
			r.Skip(gap)
		}
	}
	t := r.script(directives, script)
	t.Contained = true
	return t
}

func (r *rig) upOrEnded(p *Process) {
	r.until("up", func() bool { return p.PID() != 0 && strings.Contains(output(p), "up") || r.process(p.name) == nil })
}

// hostDir makes a directory that sandboxes show, as they do not the host's /tmp.
func (r *rig) hostDir() string {
	dir, err := os.MkdirTemp("/var/tmp", "dc-test")
	r.check(err)
	r.Cleanup(func() { os.RemoveAll(dir) })
	r.check(os.Chmod(dir, 0o755))
	return dir
}

func (r *rig) exec(p *Process, script string) (got string) {
	r.check(p.Exec(r.Context(), &work.Exec{Command: []string{"bash", "-c", script}}, func(out *work.ExecOutput) error {
		got += string(out.Stdout) + string(out.Stderr)
		return nil
	}))
	return got
}

func TestAContainedRootIsNotRootOnTheHost(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		const check = `echo $UID ${GROUPS[0]} >/dev/stdout; umask
			[ -O . ] && : >x && : >/tmp/x && : >/dev/shm/x && echo writes
			grep -E '^(NoNewPrivs|Seccomp):' /proc/self/status; grep -c '^CapEff:.0000000000000[04]00' /proc/self/status`
		const want = "0 0\n0022\nwrites\nNoNewPrivs:\t1\nSeccomp:\t2\n1\n"
		// The threads of `runc exec` count towards the limit, and a busy machine makes it start more.
		p := r.begin(r.contained("pids=48", check+"; echo up; exec sleep 1000"), 5*patience)
		r.upOrEnded(p)
		if uid := readLineage(p.PID()).uid; output(p) != want+"up\n" || uid != dc.ContainedRoot {
			r.Fatalf("as the host's uid %d it printed %q; %+v", uid, output(p), p.exit)
		}
		r.restart(func() {})
		p = r.Find(p.Task().Attempt)
		r.until("adopted", func() bool { return p.PID() != 0 })
		if got := r.exec(p, check); got != want || p.Task().RootID != dc.ContainedRoot {
			r.Errorf("a command in the adopted task printed %q; RootID %d", got, p.Task().RootID)
		}

		absent := r.contained("", "")
		absent.Spec.Script, absent.Spec.Command = "", []string{"/no/such"}
		r.ends(r.begin(absent, patience), shim.NotFound, shim.Failed, "/no/such")
		if r.way == inImage {
			r.prints(r.begin(r.contained("", ": >/x && : >>/bin/grep && echo owns"), patience), "owns\n")
		}
	})
}

func TestAContainedTaskReadsOnlyPublicFilesOfTheHost(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		dir := r.hostDir()
		for name, mode := range map[string]fs.FileMode{"owner": 0o600, "group": 0o640, "public": 0o644, "user": 0o600} {
			r.check(os.WriteFile(dir+"/"+name, []byte(name+"\n"), mode))
			r.check(os.Chmod(dir+"/"+name, mode))
		}
		r.check(os.Chown(dir+"/user", 1234, 1234))
		script := "exec 2>/dev/null; cat " + dir + "/*; mkdir a b; : >a/f; ln a/f b/f || echo no links; " +
			fmt.Sprintf(`perl -e 'print "nested" if syscall(%d, %d, 0, 0, 0, 0) > 0'`,
				unix.SYS_CLONE, unix.CLONE_NEWUSER|int(unix.SIGCHLD))
		for _, tt := range []struct {
			owner     *work.Owner
			contained bool
			want      string
		}{
			{&work.Owner{}, false, "group\nowner\npublic\n"},
			{&work.Owner{}, true, "public\n"},
			{&work.Owner{Uid: 1234, Gid: 1234}, true, "public\nuser\n"},
			{&work.Owner{Uid: 1234}, true, "public\nuser\n"},
			{&work.Owner{Uid: 1235, Gid: 1235, Groups: []uint32{0}}, true, "public\n"},
		} {
			task := r.contained("", script)
			task.Owner, task.Contained = tt.owner, tt.contained
			r.prints(r.begin(task, patience), tt.want)
		}
	})
}

func TestAContainedTaskReachesOnlyItsOwnSockets(t *testing.T) {
	need.Program(t, "/usr/bin/perl")
	ways(t, boxed, func(r *rig) {
		dir := r.hostDir()
		for name, mode := range map[string]fs.FileMode{dir + "/private": 0o600, dir + "/public": 0o666, "@" + dir: 0} {
			l, err := net.Listen("unix", name)
			r.check(err)
			defer l.Close()
			if mode != 0 {
				r.check(os.Chmod(name, mode))
			}
		}
		script := fmt.Sprintf(`perl -MIO::Socket::UNIX -e '
			%%to = (private => "%s/private", public => "%[1]s/public", abstract => "\0%[1]s", own => "/tmp/own");
			$own = IO::Socket::UNIX->new(Local => "/tmp/own", Listen => 1);
			IO::Socket::UNIX->new(Peer => $to{$_}) and print "$_ " for sort keys %%to;
			IO::Socket::UNIX->new(Peer => "/dev/log", Type => SOCK_DGRAM) and print "log"'`, dir)
		r.prints(r.run("", script), "abstract own private public log")
		want := "own log"
		if shim.LandlockABI() < shim.SocketFilesABI {
			want = "own public log"
		}
		if shim.LandlockABI() < shim.AbstractSocketsABI {
			want = "abstract " + want
		}
		for _, uid := range []uint32{0, 1234} {
			task := r.contained("", script)
			task.Owner = &work.Owner{Uid: uid, Gid: uid}
			r.prints(r.begin(task, patience), want)
		}
	})
}

func TestEachKindOfSocketThatAKernelLeavesInReachIsAGap(t *testing.T) {
	for abi, want := range map[int]int{0: 2, shim.AbstractSocketsABI: 1, shim.SocketFilesABI: 0} {
		if got := socketGaps(abi); len(got) != want {
			t.Errorf("Landlock %d: got %q", abi, got)
		}
	}
}

func TestAWarmSandboxStaysWithItsDelegationAndContainment(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		run := func(contained bool, version uint32) *Process {
			task := r.contained("count=9", "echo $UID")
			task.Contained, task.Via = contained, &dc.Delegation{Version: version}
			p := r.begin(task, patience)
			r.prints(p, "0\n")
			return p
		}
		r.until("a sandbox used twice", func() bool {
			first, second := run(true, 1), run(true, 1)
			return first.berth == second.berth
		})
		if run(false, 2).berth == run(true, 2).berth || run(true, 3).berth == run(true, 4).berth {
			r.Error("it was passed on")
		}
	})
}

func TestWhatNeedsASandboxIsRefusedWithoutOne(t *testing.T) {
	ways(t, bare, func(r *rig) {
		for want, change := range map[string]func(*Task){
			"contained": func(t *Task) { t.Contained = true },
			"network":   func(t *Task) { t.Spec.Private = true },
			"secrets":   func(t *Task) { t.Spec.Secrets, t.Secrets = []string{"a"}, map[string][]byte{"a": nil} },
		} {
			task := r.script("", "")
			change(task)
			if _, err := r.Start(r.Context(), task); err == nil || !strings.Contains(err.Error(), want) {
				r.Errorf("%s: %v", want, err)
			}
		}
	})
}

func TestAnOlderShimGetsNoContainedTask(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		task := r.script("", "")
		task.Contained, r.cfg.Shim = true, []string{"/bin/sh", "-c", "exit 2"}
		if _, err := r.Start(r.Context(), task); err == nil || !strings.Contains(err.Error(), "cannot contain") {
			r.Error(err)
		}
	})
}

func TestSecretsAreOnlyInMemory(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		value := []byte("the value of the secret")
		for _, uid := range []uint32{0, 1234} {
			task := r.contained("count=9", `exec 2>/dev/null; cd /run/secrets; echo *; : >>a || : >c || grep -c value a
				grep -c x large; grep -c 'secrets ramfs ro' /proc/mounts; echo up; sleep 1000`)
			task.Owner, task.Spec.Secrets = &work.Owner{Uid: uid, Gid: uid}, []string{"a", "large"}
			if _, err := r.Start(r.Context(), task); err == nil {
				r.Fatal("it starts without its secrets")
			}
			task.Secrets = map[string][]byte{"a": value, "large": bytes.Repeat([]byte("x\n"), 32<<10), "other": nil}
			p := r.begin(task, patience)
			r.upOrEnded(p)
			if output(p) != "a large\n1\n32768\n1\nup\n" || p.Task().Secrets != nil || p.Reusable {
				r.Errorf("it printed %q; the daemon keeps %d; %+v", output(p), len(p.Task().Secrets), p.exit)
			}
		}
		r.check(filepath.WalkDir(r.cfg.Dir, func(name string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() {
				return err
			}
			text, _ := os.ReadFile(name)
			if bytes.Contains(text, value) || bytes.Contains(text, base64.StdEncoding.AppendEncode(nil, value)) {
				r.Error("the secret is in", name)
			}
			return nil
		}))
	})
}

func TestDiskIsEnforced(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		const fill = `echo kept >result; fill() { printf '%*s' $(($1 << 20)) '' >$2 && echo fits; }; fill 6 /tmp/a; `
		script := fill + `fill 3 b 2>&1 | grep -o 'No space left' -m1`
		if r.way == inImage {
			script = strings.Replace(script, "3 b", "3 /b", 1)
		}
		p := r.begin(r.contained("disk=8M", script+"; echo up; sleep 1000"), 5*patience)
		r.upOrEnded(p)
		if output(p) != "fits\nNo space left\nup\n" {
			r.Fatalf("it printed %q; %+v", output(p), p.exit)
		}
		look := func(when string) {
			got, err := r.Look(&work.Look{Attempt: p.Task().Attempt, At: work.Look_FILE, Path: "result", Limit: 100})
			if string(got.GetData()) != "kept\n" {
				r.Errorf("%s: got %v, %v", when, got, err)
			}
		}
		look("running")
		r.restart(func() {})
		p = r.Find(p.Task().Attempt)
		r.until("adopted", func() bool { return p.PID() != 0 })
		look("adopted")
		p.Abort()
		r.wait(p)
		look("ended")
		look("ended, again")
		r.until("thinned", func() bool {
			var st unix.Stat_t
			r.check(r.Prune(time.Now().Add(2*settled), func(string) bool { return false }))
			r.check(unix.Stat(r.diskImage(p.name), &st))
			return st.Blocks*512 < 3*dc.MiB
		})
		look("pruned")
		r.until("detached", func() bool {
			files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
			return !slices.ContainsFunc(files, func(file string) bool {
				name, _ := os.ReadFile(file)
				return bytes.HasPrefix(name, []byte(r.cfg.Dir))
			})
		})

		r.prints(r.begin(r.contained("disk=1M", "echo small"), patience), "small\n")
		r.prints(r.run("disk=8M", fill+"fill 3 b"), "fits\nfits\n") // not contained
	})
}

func TestHostTaskFindsOnlyProcessesOfTasksWithoutASandbox(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		task := r.script("host=true", "(sleep 1000 &); (sleep 1000; :) & echo up; sleep 1000; :")
		task.Contained = true
		p := r.begin(task, 5*patience)
		all := func(*Task) bool { return true }
		r.until("five processes", func() bool { return len(p.pids()) == 5 && output(p) != "" })
		for _, pid := range p.pids() {
			if got := r.HostTask(uint32(pid), all); got != task || p.Contained {
				r.Errorf("process %d: got %v", pid, got)
			}
		}
		if got := r.HostTask(uint32(p.pids()[0]), func(*Task) bool { return false }); got != nil {
			r.Errorf("a task that does not matter: got %v", got)
		}
		others := []int{0, 1, os.Getpid()}
		if r.way == boxed {
			others = append(others, r.up("", "echo up; sleep 1000").PID())
		}
		for _, pid := range others {
			if got := r.HostTask(uint32(pid), all); got != nil {
				r.Errorf("process %d: got %v", pid, got)
			}
		}
		pid := uint32(p.pids()[0])
		r.restart(func() { // the mount is served for a moment after the driver has closed
			if got := r.HostTask(pid, all); got != task {
				r.Errorf("after Close: got %v", got)
			}
		})
	})
}
