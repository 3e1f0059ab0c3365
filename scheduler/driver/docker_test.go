package driver

import (
	"io/fs"
	"maps"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"missingos/scheduler/driver/shim"
)

// asInDocker starts a script with docker: true. Without ranges it has a single user, as on a node that has no user
// namespaces.
func (r *rig) asInDocker(ranges bool, directives, script string) *Process {
	r.Helper()
	t := r.script("docker=true "+directives, script)
	t.Format013 = ranges
	return r.begin(t, 5*patience)
}

func TestTheEntryPointIsProcess1(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		for ranges, privileges := range map[bool]string{
			true: "CapBnd:\t00000000a80425fb\nNoNewPrivs:\t0\n", false: "CapBnd:\t0000000000000400\nNoNewPrivs:\t1\n",
		} {
			p := r.asInDocker(ranges, "hostname=queue sysctls=kernel.msgmax=777",
				"echo $$ $PWD; cat /proc/sys/kernel/{hostname,msgmax}; grep -e CapBnd -e NoNew /proc/1/status")
			r.prints(p, "1 /\nqueue\n777\n"+privileges)
		}
	})
}

func TestAContainerThatIgnoresItsStopSignalIsKilled(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		p := r.asInDocker(true, "grace=100ms", "sleep 1000 & echo up; exec sleep 1000")
		r.until("up", func() bool { return p.PID() != 0 && output(p) != "" })
		pids := p.PIDs()
		p.Order(shim.Order{Stop: true})
		r.ends(p, 137, shim.Ordered, "")
		r.gone(pids...)
	})
}

func TestTheReasonNamesWhatKeptAContainerFromStarting(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		r.ends(r.asInDocker(true, "workdir=/bin/cat", ""), shim.CannotStart, shim.Failed, "ot a directory")
		r.ends(r.asInDocker(true, "sysctls=kernel.msgmax=many", ""), shim.CannotStart, shim.Failed,
			"kernel.msgmax: invalid argument")
	})
}

func TestUlimitsHoldWithinThoseOfTheDaemon(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		r.prints(r.run("ulimits=nofile=100:200,core=0", "ulimit -Sn; ulimit -Hn; ulimit -Hc"), "100\n200\n0\n")
		p := r.run("ulimits=nofile=unlimited", "")
		r.ends(p, 0, shim.Itself, "")
		if note := p.Task().ImageNote; !strings.Contains(note, "hard limit") {
			r.Errorf("got the note %q", note)
		}
	})
}

func TestLinksOfAnImageCountOnlyOutsideItsVolumes(t *testing.T) {
	root := t.TempDir()
	if err := os.CopyFS(root, fstest.MapFS{
		"var/run":  {Mode: fs.ModeSymlink, Data: []byte("/run")},
		"run/conf": {Mode: fs.ModeSymlink, Data: []byte("/proc/sys")},
	}); err != nil {
		t.Fatal(err)
	}
	got, err := resolveNested(root, []string{"/var/run/conf/a", "/var/run"})
	if want := map[string]string{"/var/run": "/run", "/var/run/conf/a": "/run/conf/a"}; !maps.Equal(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
	if got, err := resolveNested(root, []string{"/var/run/conf/a"}); err == nil {
		t.Errorf("got %v for a link into /proc", got)
	}
}

func TestOnlyASourceThatOthersCannotReachIsPrivate(t *testing.T) {
	data := fstest.MapFS{
		"mine": {Mode: fs.ModeDir | 0o700}, "mine/v": {Mode: fs.ModeDir | 0o755}, "open/v": {Mode: fs.ModeDir | 0o700},
		"mine/out": {Mode: fs.ModeSymlink, Data: []byte("../open")},
	}
	for name, want := range map[string]bool{"mine/v": true, "open/v": false, "mine/out/v": false, "mine/gone": false} {
		if got := isPrivate(data, "/dc/data/"+name); got != want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
