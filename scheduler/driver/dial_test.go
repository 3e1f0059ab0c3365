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

func TestAnExtensionGivesTheResolver(t *testing.T) {
	if _, err := os.Stat(shim.ResolverPath); err != nil {
		t.Skip(err)
	}
	ways(t, "sandbox image", func(r *rig) {
		r.Extend(Extension{Resolver: func(*Task) []byte { return nil }})
		r.Extend(Extension{Resolver: func(*Task) []byte { return []byte("# ours\n") }})
		r.prints(r.run("", "exec 2>/dev/null; echo >>/etc/resolv.conf; cat /etc/resolv.conf"), "# ours\n")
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
