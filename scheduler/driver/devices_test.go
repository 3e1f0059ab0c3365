package driver

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/tests/need"
)

// standIns has the shape that nvidia-ctk writes. Reading GPU 0 gives nothing, and reading GPU 1 gives zeros.
const standIns = `cdiVersion: 0.7.0
kind: nvidia.com/gpu
devices:
- {name: "0", containerEdits: {deviceNodes: [&a {path: /dev/nvidia0, hostPath: /dev/null}]}}
- {name: "1", containerEdits: {deviceNodes: [&b {path: /dev/nvidia1, hostPath: /dev/zero}]}}
- {name: GPU-b, containerEdits: {deviceNodes: [*b]}}
- {name: all, containerEdits: {deviceNodes: [*a, *b]}}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  additionalGids: [4321]
  deviceNodes: [{path: /dev/nvidiactl, hostPath: /dev/null, permissions: r}]
  mounts:
  - {hostPath: DIR/lib, containerPath: /usr/lib/stand-in/libcuda.so.999, options: [ro, nosuid, nodev, rbind]}
  - {hostPath: DIR/lib, containerPath: /etc/stand-in.json, options: [ro, bind]}
  - {hostPath: DIR/state, containerPath: /var/lib/stand-in, options: [rw, bind]}
  - {hostPath: /dev/null, containerPath: /var/run/stand-in/void, options: [ro, nodev, bind]}
  hooks:
  - {hookName: createRuntime, path: DIR/hook}
`

// standInHook finds the root as the vendors' hooks do, and notes whether it has the task's variables.
const standInHook = `#!/bin/sh -e
cd "$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')"
cd "$(sed 's/.*"root":{"path":"\([^"]*\)".*/\1/' config.json)"
mkdir -p run/hook; mount -n -t tmpfs tmpfs run/hook; : > run/hook/params; mount -n --bind run/hook/params proc/cmdline
ln -s libcuda.so.999 usr/lib/stand-in/libcuda.so.1
echo "hook${OF_USER}" > etc/stand-in.cache
grep -q ' 0 *4294967295' /proc/self/uid_map && echo host > etc/stand-in.user || echo namespace > etc/stand-in.user
`

// withSpec restarts the rig with a CDI spec, in which DIR has a library, a directory and a hook.
func (r *rig) withSpec(spec, hook string) (dir string) {
	dir = r.TempDir()
	r.check(os.Mkdir(dir+"/state", 0o777))
	r.check(os.Chmod(dir+"/state", 0o777))
	for name, text := range map[string]string{"a.yaml": strings.ReplaceAll(spec, "DIR", dir), "lib": "lib\n", "hook": hook} {
		r.check(os.WriteFile(dir+"/"+name, []byte(text), 0o755))
	}
	r.restart(func() { r.cfg.CDIDirs = []string{dir} })
	return dir
}

// withDevices chooses them as the agent does.
func (r *rig) withDevices(t *Task, holders ...*Task) *Task {
	r.Helper()
	if ok, err := r.ChooseDevices(t, holders, false); !ok {
		r.Fatal("it gets no devices:", err)
	}
	t.Format013 = true
	return t
}

func TestATaskGetsItsDevicesAndNoOthers(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		dir := r.withSpec(standIns, standInHook)
		holder := r.withDevices(r.script("gpu=1", ""))
		directives := []string{""}
		if r.way == boxed {
			directives = append(directives, "network=private", "own-users=true")
		} else {
			directives = append(directives, "docker=true read-only=true")
		}
		for i, more := range directives {
			task := r.script("gpu=1 env=OF_USER=x,NVIDIA_VISIBLE_DEVICES=all "+more, `exec 2>/dev/null
				echo /dev/nvidia* $CUDA_VISIBLE_DEVICES $DC_GPUS $NVIDIA_VISIBLE_DEVICES
				: <>/dev/nvidia1 && : </dev/nvidiactl && echo opened; : >/dev/nvidiactl && echo written
				cat /usr/lib/stand-in/libcuda.so.1 /etc/stand-in.{json,cache,user}; : >>/etc/stand-in.json && echo changed
				echo kept >/var/lib/stand-in/$N; grep -c '^Groups:.*4321' /proc/self/status`)
			task.Owner.Uid, task.Owner.Gid, task.Contained = 1234, 1234, true
			if task.Spec.Private {
				r.Extend(Extension{Resolver: func(*Task) []byte { return []byte("nameserver 127.0.0.1\n") }})
			}
			user := map[string]string{boxed: "host", inImage: "namespace"}[r.way]
			r.prints(r.begin(r.withDevices(task, holder), patience),
				"/dev/nvidia1 /dev/nvidiactl 0 1 void\nopened\nlib\nlib\nhook\n"+user+"\n1\n")
			if kept, _ := os.ReadDir(dir + "/state"); len(kept) != i+1 {
				r.Errorf("%s: the writable mount has %v", more, kept)
			}
		}
		for _, path := range []string{"/usr/lib/stand-in", "/etc/stand-in.cache", "/var/lib/stand-in"} {
			if _, err := os.Lstat(path); err == nil {
				r.Error("the host has got", path)
			}
		}
		r.prints(r.begin(r.withDevices(r.script("", "echo /dev/nvidia* $DC_GPUS")), patience), "/dev/nvidia*\n")
	})
}

func TestAHookThatFailsOrHangsFailsItsTask(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		r.withSpec(standIns, "#!/bin/sh\necho no driver >&2; exit 3")
		r.ends(r.begin(r.withDevices(r.script("gpu=1", "")), patience), shim.CannotStart, shim.Failed, "no driver")
		r.withSpec(strings.Replace(standIns, "DIR/hook", "DIR/hook, timeout: 1", 1), "#!/bin/sh\nexec sleep 1000")
		r.ends(r.begin(r.withDevices(r.script("gpu=1", "")), patience), shim.CannotStart, shim.Failed, "1")
	})
}

func TestAnImageWithoutAUserNamespaceGetsNoHooks(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		r.withSpec(standIns, standInHook)
		task := r.withDevices(r.script("gpu=1", ""))
		task.Format013 = false
		if _, err := r.Start(r.Context(), task); err == nil || !strings.Contains(err.Error(), "need a user namespace") {
			r.Error(err)
		}
	})
}

func TestAWarmSandboxKeepsItsGPU(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.withSpec(standIns, standInHook)
		holder := r.withDevices(r.script("gpu=1", ""))
		for i := range 6 {
			holders := []*Task{holder}[:i/2%2]
			task := r.withDevices(r.script("gpu=1 count=6", "echo /dev/nvidia? $DC_GPUS"), holders...)
			r.prints(r.begin(task, patience), fmt.Sprintf("/dev/nvidia%d %[1]d\n", len(holders)))
		}
	})
}

func TestAGPUStaysHeldAfterARestartAndANewSpec(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		dir := r.withSpec(standIns, standInHook)
		p := r.begin(r.withDevices(r.script("gpu=1", "echo up; exec sleep 1000")), 5*patience)
		r.until("up", func() bool { return output(p) != "" })
		adopted := r.restart(func() {
			r.check(exec.Command("sed", "-i", `s/name: "0"/name: "2"/`, dir+"/a.yaml").Run())
		})
		task := r.withDevices(r.script("gpu=1", "echo /dev/nvidia?"), adopted[0].Task())
		r.prints(r.begin(task, patience), "/dev/nvidia1\n")
		if ok, err := r.ChooseDevices(r.script("gpu=1", ""), []*Task{adopted[0].Task(), task}, false); ok || err != nil {
			r.Errorf("a third task: %v, %v", ok, err)
		}
	})
}

func TestAnRDMADeviceComesWithLockedMemory(t *testing.T) {
	var own unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_MEMLOCK, &own)
	_ = unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: 4096, Max: own.Max})
	defer unix.Setrlimit(unix.RLIMIT_MEMLOCK, &own)
	want := "unlimited"
	if most := lockableBytes(); most != unix.RLIM_INFINITY {
		want = fmt.Sprint(most / 1024)
	}
	ways(t, "sandbox image", func(r *rig) {
		r.withSpec(`{cdiVersion: 0.6.0, kind: example.com/rdma, devices: [{name: all,
			containerEdits: {deviceNodes: [{path: /dev/infiniband/uverbs0, hostPath: /dev/null}]}}]}`, "")
		const script = "echo /dev/infiniband/*; ulimit -l"
		r.prints(r.begin(r.withDevices(r.script("devices=example.com/rdma=all", script)), patience),
			"/dev/infiniband/uverbs0\n"+want+"\n")
		r.prints(r.begin(r.withDevices(r.script("", script)), patience), "/dev/infiniband/*\n4\n")
	})
}

func TestAContainedTaskReachesTheSocketOfItsDevice(t *testing.T) {
	need.Program(t, "perl")
	ways(t, boxed, func(r *rig) {
		socket := r.TempDir() + "/s"
		l, err := net.Listen("unix", socket)
		r.check(err)
		defer l.Close()
		r.check(os.Chmod(socket, 0o777))
		r.withSpec(`{cdiVersion: 0.6.0, kind: example.com/daemon, devices: [{name: a, containerEdits: {mounts: [
			{hostPath: `+socket+`, containerPath: /run/daemon/socket, options: [ro, bind]},
			{hostPath: DIR/lib, containerPath: /run/daemon/lib, options: [ro, bind]}]}}]}`, "")
		for _, uid := range []uint32{0, 1234} {
			task := r.script("devices=example.com/daemon=a",
				`perl -MIO::Socket::UNIX -e 'print IO::Socket::UNIX->new("/run/daemon/socket") ? "connected" : $!'`)
			task.Owner.Uid, task.Owner.Gid, task.Contained = uid, uid, true
			r.prints(r.begin(r.withDevices(task), patience), "connected")
		}
	})
}

func TestALabelGivesNoGPUsWhileATaskHasOneFromASpec(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		dir := r.withSpec(standIns, standInHook)
		p := r.begin(r.withDevices(r.script("gpu=1", upForGood)), 5*patience)
		r.upOrEnded(p)
		r.check(os.Remove(dir + "/a.yaml"))
		p = r.restart(func() {})[0]
		if count, ok := r.GPUs(); count != 1 || !ok {
			r.Errorf("the node has %d GPUs, and its label counts: %v", count, !ok)
		}
		if ok, _ := r.ChooseDevices(r.script("gpu=1", ""), []*Task{p.Task()}, true); ok {
			r.Error("a task would get the files of all GPUs")
		}
		p.Abort()
		r.wait(p)
		r.until("the label counts again", func() bool { _, ok := r.GPUs(); return !ok })
		if ok, err := r.ChooseDevices(r.script("gpu=1", ""), nil, true); !ok {
			r.Error("the label gives no GPU:", err)
		}
	})
}
