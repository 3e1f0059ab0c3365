package driver

import (
	"debug/elf"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
	"missingos/scheduler/driver/shim"
)

// A stepClient does what srun does in a task.
type stepClient struct {
	*rig
	conn  *net.UnixConn
	image imagestep.Image
}

// sbatchUp runs a task of sbatch until it is killed.
func (r *rig) sbatchUp(t *Task) *Process {
	r.Helper()
	p := r.begin(t, 5*patience)
	r.upOrEnded(p)
	return p
}

const upForGood = "echo up; exec sleep 1000"

func (r *rig) openStep(p *Process, image string) *stepClient {
	r.Helper()
	socket := &net.UnixAddr{Name: fmt.Sprint("/proc/", p.PID(), "/root", imagestep.Socket)}
	conn, err := net.DialUnix("unixpacket", nil, socket)
	r.check(err)
	r.Cleanup(func() { conn.Close() })
	r.check(conn.SetDeadline(time.Now().Add(patience)))
	c := &stepClient{rig: r, conn: conn}
	r.check(imagestep.Send(conn, imagestep.Request{Image: image}))
	_, err = imagestep.Receive(conn, &c.image)
	r.check(err)
	return c
}

// start returns the output of a script. The sources belong to the mounts.
func (c *stepClient) start(script string, mounts []imagestep.Mount, sources ...*os.File) *os.File {
	c.Helper()
	output, theirs, err := os.Pipe()
	c.check(err)
	defer theirs.Close()
	c.Cleanup(func() { output.Close() })
	c.check(output.SetDeadline(time.Now().Add(patience)))
	run := imagestep.Run{Command: []string{"/bin/bash", "-c", script}, Env: []string{"PATH=/bin"}, Mounts: mounts}
	c.check(imagestep.Send(c.conn, run, append([]*os.File{theirs, theirs, theirs}, sources...)...))
	return output
}

// run returns the output and the shim's error.
func (c *stepClient) run(script string, mounts []imagestep.Mount, sources ...*os.File) string {
	c.Helper()
	text, err := io.ReadAll(c.start(script, mounts, sources...))
	c.check(err)
	var exit imagestep.Exit
	_, err = imagestep.Receive(c.conn, &exit)
	c.check(err)
	return string(text) + exit.Error
}

// shimIsDynamic holds under the race detector, since the shim is this program.
func (r *rig) shimIsDynamic() bool {
	r.Helper()
	program, err := elf.Open("/proc/self/exe")
	r.check(err)
	defer program.Close()
	return program.Section(".interp") != nil
}

func TestAStepInAnImageIsConfinedLikeItsTask(t *testing.T) {
	withDcctl(t, 0o755)
	const script = `echo $UID >/new && cat /new; grep -E '^(NoNewPrivs|Seccomp):' /proc/self/status
		exec 2>/dev/null; : >>/proc/sys/vm/swappiness && echo sysctl; : >/run/dc/bundle/x && echo layers`
	ways(t, inImage, func(r *rig) {
		for _, nested := range []bool{false, true} {
			r.restart(func() { r.cfg.NestedContainers = nested })
			for _, c := range []struct {
				uid       uint32
				contained bool
				keys      string
			}{{0, false, ""}, {1234, false, ""}, {1234, true, "disk: 32M"}, {0, true, ""}} {
				task := r.sbatch(c.keys, upForGood)
				task.Owner.Uid, task.Owner.Gid, task.Contained = c.uid, c.uid, c.contained
				p := r.sbatchUp(task)
				got := r.openStep(p, "/dc/data/root").run(script, nil)
				want := fmt.Sprintf("%d\nNoNewPrivs:\t1\nSeccomp:\t2\n", c.uid)
				if c.uid == 0 && c.contained && r.shimIsDynamic() {
					want = "this node's dc-shim is linked dynamically; build it with CGO_ENABLED=0"
				}
				if got != want {
					r.Errorf("nested %v, %+v: got %q, want %q", nested, c, got, want)
				}
				p.Abort()
				r.wait(p)
			}
		}
	})
}

func TestTheShimRefusesBadMountsOfAStep(t *testing.T) {
	withDcctl(t, 0o755)
	ways(t, inImage, func(r *rig) {
		p := r.sbatchUp(r.sbatch("", upForGood))
		for target, want := range map[string]string{
			"/": "it is the root", "/bin/../..": "it is the root", "/proc": "in its way", "/run": "in its way",
		} {
			got := r.openStep(p, "/dc/data/root").run("echo ran", []imagestep.Mount{{Target: target, Tmpfs: true}})
			if !strings.Contains(got, want) {
				r.Errorf("%s: got %q, want %q", target, got, want)
			}
		}
		outside, err := os.OpenFile(r.TempDir(), unix.O_PATH, 0)
		r.check(err)
		defer outside.Close()
		mounts := []imagestep.Mount{{Target: "/x"}}
		got := r.openStep(p, "/dc/data/root").run("echo ran", mounts, outside)
		if !strings.HasPrefix(got, "mount at /x") {
			r.Errorf("a source that is not the task's gives %q", got)
		}
		if got := r.openStep(p, "/dc/data/root").run("echo ran", mounts); !strings.Contains(got, "malformed") {
			r.Errorf("a mount without a source gives %q", got)
		}
		for _, image := range []string{"/etc", "/dc/data/../../etc", "/dc/data/none", "untagged"} {
			if r.openStep(p, image).image.Error == "" {
				r.Errorf("%s was unpacked", image)
			}
		}
	})
}

func TestAStepKeepsItsImageAndLeavesNoChanges(t *testing.T) {
	withDcctl(t, 0o755)
	ways(t, inImage, func(r *rig) {
		p := r.sbatchUp(r.sbatch("", upForGood))
		_, err := r.openStep(p, "/dc/data/root").start("echo >/new; "+upForGood, nil).Read(make([]byte, 3))
		r.check(err)
		p = r.restart(func() {})[0]
		count := func(dir string) int {
			entries, _ := os.ReadDir(dir)
			return len(entries)
		}
		prune := func() { r.check(r.Prune(time.Now().Add(48*time.Hour), func(string) bool { return true })) }
		images, changes := r.cfg.Dir+"/"+imagesDir, p.path(shim.BundleDir)
		r.ImageCache().Release(func() bool { return false })
		if prune(); count(images) != 1 || count(changes) != 1 {
			r.Fatalf("a running step has %d images and %d layers", count(images), count(changes))
		}
		p.Abort()
		r.wait(p)
		r.until("the changes are gone", func() bool { return count(changes) == 0 })
		if prune(); count(images) != 0 {
			r.Error("the image outlives its task")
		}
	})
}

func TestAStepInAnImageGetsTheDevicesOfItsTask(t *testing.T) {
	withDcctl(t, 0o755)
	ways(t, inImage, func(r *rig) {
		r.withSpec(standIns, standInHook)
		task := r.sbatch("gpu: 1", upForGood)
		task.Owner.Uid, task.Owner.Gid, task.Contained = 1234, 1234, true
		c := r.openStep(r.sbatchUp(r.withDevices(task)), "/dc/data/root")
		got := c.run(`exec 2>/dev/null; echo /dev/nvidia*; : <>/dev/nvidia0 && echo opened
			cat /usr/lib/stand-in/libcuda.so.1 `+c.image.LibraryDir+`/libcuda.so.{1,999} /etc/stand-in.json
			: >>/etc/stand-in.json && echo changed`, nil)
		if want := "/dev/nvidia0 /dev/nvidiactl\nopened\nlib\nlib\nlib\nlib\n"; got != want {
			r.Errorf("got %q, want %q", got, want)
		}
		if !slices.Contains(c.image.DeviceEnv, "NVIDIA_VISIBLE_DEVICES=void") {
			r.Errorf("the variables are %q", c.image.DeviceEnv)
		}
	})
}

func TestTheShimRefusesAnOverlongNameOfAnImage(t *testing.T) {
	withDcctl(t, 0o755)
	ways(t, inImage, func(r *rig) {
		p := r.sbatchUp(r.sbatch("", upForGood))
		if got := r.openStep(p, strings.Repeat("x", 5000)).image.Error; !strings.Contains(got, "longer than a path") {
			r.Errorf("got %q", got)
		}
	})
}
