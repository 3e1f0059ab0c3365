package driver

import (
	"errors"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
)

func loopbackUp() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	request, _ := unix.NewIfreq("lo")
	request.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, request)
}

func TestDialReachesOnlyTheNetworkOfTheTask(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		onHost, err := net.Listen("tcp4", "127.0.0.1:0")
		r.check(err)
		defer onHost.Close()
		port := onHost.Addr().(*net.TCPAddr).Port
		conn, err := r.up("", "echo up; sleep 1000").Dial(r.Context(), port)
		r.check(err)
		conn.Close()

		task := r.script("count=9", "sleep 1000")
		task.Spec.Private = true
		p := r.begin(task, 5*patience)
		r.check(p.inNetwork(func() { err = loopbackUp() }))
		r.check(err)
		if _, err := p.Dial(r.Context(), port); !errors.Is(err, unix.ECONNREFUSED) || p.Reusable {
			r.Errorf("dialing the host's port: %v; reusable: %v", err, p.Reusable)
		}
		var inside net.Listener
		r.check(p.inNetwork(func() { inside, err = net.Listen("tcp4", onHost.Addr().String()) }))
		r.check(err)
		defer inside.Close()
		conn, err = p.Dial(r.Context(), port)
		r.check(err)
		conn.Close()
		p.Abort()
		r.wait(p)
		if _, err := p.Dial(r.Context(), port); err == nil {
			r.Error("a task that has ended can be dialed")
		}
	})
}

func TestTheNextDaemonReapsTheProxyOfATaskThatHasEnded(t *testing.T) {
	ways(t, bare, func(r *rig) {
		p := r.run("", "")
		r.wait(p)
		child, err := p.StartProxy(nil, nil) // it exits, since it has no setup
		r.check(err)
		pid := child.Pid
		r.check(child.Release())
		r.restart(func() {})
		r.until("reaped", func() bool { return startTime(pid) == 0 })
	})
}

func TestAnExtensionGivesTheResolver(t *testing.T) {
	if _, err := os.Stat(shim.ResolverPath); err != nil {
		t.Skip(err)
	}
	ways(t, "sandbox image", func(r *rig) {
		r.Extend(Extension{Resolver: func(*Task) []byte { return nil }})
		r.Extend(Extension{Resolver: func(*Task) []byte { return []byte("# ours\n") }})
		r.prints(r.run("", "exec 2>/dev/null; echo >>/etc/resolv.conf; cat /etc/resolv.conf"), "# ours\n")
		task := r.script("", "exec 2>/dev/null; echo >>/etc/resolv.conf; cat /etc/resolv.conf")
		task.Spec.Private = true
		r.prints(r.begin(task, patience), "# ours\n")
	})
}

// withEtc gives the shims of sandboxes a directory of the test as the host's /etc.
func (r *rig) withEtc() string {
	etc := r.hostDir()
	self, err := os.Executable()
	r.check(err)
	const script = `mount -n --make-rprivate / && mount -n --bind "$0" /etc && exec -a dc-shim "$@"`
	r.cfg.Shim = []string{"/bin/bash", "-c", script, etc, self}
	r.Extend(Extension{Resolver: func(*Task) []byte { return []byte("# ours\n") }})
	return etc
}

func TestASandboxKeepsItsResolverWhenTheHostReplacesItsOwn(t *testing.T) {
	const show = "exec 2>/dev/null; echo >>/etc/resolv.conf; cat /etc/resolv.conf /etc/link /etc/dir/file"
	const want = "# ours\na\nb\n"
	ways(t, boxed, func(r *rig) {
		etc := r.withEtc()
		r.check(errors.Join(os.WriteFile(etc+"/file", []byte("a\n"), 0o644), os.Symlink("file", etc+"/link"),
			os.Mkdir(etc+"/dir", 0o755), os.WriteFile(etc+"/dir/file", []byte("b\n"), 0o644)))
		start := func(private bool) *Process {
			task := r.script("", "echo up; sleep 1000")
			task.Spec.Private = private
			p := r.begin(task, 5*patience)
			r.upOrEnded(p)
			if output(p) != "up\n" {
				r.Fatalf("it printed %q; %+v", output(p), p.exit)
			}
			return p
		}
		private, others := start(true), []*Process{start(false)} // the host has no resolv.conf yet
		for _, create := range []func(string) error{
			func(name string) error { return os.WriteFile(name, []byte("# the host's\n"), 0o644) },
			func(name string) error { return os.Symlink("absent", name) },
			func(name string) error { return os.Symlink("dir/other", name) },
		} {
			r.check(errors.Join(os.WriteFile(etc+"/dir/other", nil, 0o644), create(etc+"/new")))
			r.check(os.Rename(etc+"/new", etc+"/resolv.conf"))
			if got := r.exec(private, show); got != want {
				r.Errorf("a private task has %q", got)
			}
			fresh := start(false)
			if got := r.exec(fresh, show); got != want {
				r.Errorf("a new task has %q", got)
			}
			for _, p := range others {
				r.until("restored", func() bool {
					p.Order(shim.Order{Deadline: shim.Now() + 5*patience})
					return r.exec(p, show) == want
				})
			}
			others = append(others, fresh)
		}
	})
}

func TestAnExtensionCanFailAStart(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		refused, pid := errors.New("refused"), 0
		r.Extend(Extension{Spawned: func(p *Process) error { pid = p.ShimPID(); return refused }})
		if _, err := r.Start(r.Context(), r.script("", "")); err != refused || pid == 0 {
			r.Errorf("got %v, with shim %d", err, pid)
		}
		r.gone(pid)
	})
}
