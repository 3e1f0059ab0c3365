package script

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/need"
)

func TestTrees(t *testing.T) { runScripts(t, "testdata/trees", true) }

func TestFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for elections and leases")
	}
	runScripts(t, "testdata/faults", true)
}

func TestClusters(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for elections and leases")
	}
	runScripts(t, "testdata/clusters", false)
}

func runScripts(t *testing.T, dir string, threeNodes bool) {
	t.Parallel()
	files, err := filepath.Glob(dir + "/*.txtar")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts in %s: %v", dir, err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txtar"), func(t *testing.T) {
			t.Parallel()
			r := &scriptRun{t: t, threeNodes: threeNodes, scale: binaries.Real, place: anywhere}
			testscript.RunT(sameTest{t}, testscript.Params{
				Files:           []string{file},
				ContinueOnError: true,
				Condition:       condition,
				Cmds: map[string]func(*testscript.TestScript, bool, []string){
					"fast": r.fast, "disk": r.disk, "takes": r.takes, "need": r.need, "session": r.session,
				},
			})
		})
	}
}

// sameTest has testscript run its one script in the given test, so that commands can skip and fail that test.
type sameTest struct{ *testing.T }

func (t sameTest) Run(_ string, f func(testscript.T)) { f(t) }
func (sameTest) Parallel()                            {}
func (sameTest) Verbose() bool                        { return testing.Verbose() }

// A scriptRun is the state of one script. Its methods are the commands that the package describes.
type scriptRun struct {
	t          *testing.T
	threeNodes bool // whether the sessions expect a running cluster
	scale      binaries.Scale
	place      place
	expected   time.Duration
	builds     []string
	c          *cluster // from the first session on
}

func (r *scriptRun) fast(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 0 || r.c != nil {
		ts.Fatalf("usage: fast, before the first session")
	}
	if !long() {
		r.scale = binaries.Fast
	}
}

func (r *scriptRun) disk(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 0 || r.c != nil {
		ts.Fatalf("usage: disk, before the first session")
	}
	r.place = onDisk
}

func (r *scriptRun) takes(ts *testscript.TestScript, neg bool, args []string) {
	var err error
	if r.expected, err = time.ParseDuration(strings.Join(args, " ")); neg || err != nil || r.c != nil {
		ts.Fatalf("usage: takes DURATION, before the first session")
	}
}

// builders are the commands that build programs of this repository into FILE.
var builders = map[string][]string{
	"dc-s3":    {"go", "-C", "../../cmd/dc-s3", "build", "-ldflags=-s -w", "-o", "FILE", "."},
	"dc-build": {"go", "-C", "../../cmd/dc-build", "build", "-ldflags=-s -w", "-o", "FILE", "."},
	"golocker": {"go", "build", "-o", "FILE", "testdata/lib/locker.go"},
	"clocker":  {"gcc", "-o", "FILE", "testdata/lib/locker.c"},

	"dc-ingress":   {"go", "build", "-ldflags=-s -w", "-o", "FILE", "../../cmd/dc-ingress"},
	"dc-ssh":       {"go", "build", "-ldflags=-s -w", "-o", "FILE", "../../cmd/dc-ssh"},
	"testregistry": {"go", "build", "-ldflags=-s -w", "-o", "FILE", "../internal/registry/testregistry"},
	"grpcecho":     {"go", "build", "-ldflags=-s -w", "-o", "FILE", "../internal/grpcecho"},
}

func (r *scriptRun) need(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 || r.c != nil {
		ts.Fatalf("usage: need PROGRAM..., before the first session")
	}
	for _, name := range args {
		if command, ok := builders[name]; ok {
			r.builds = append(r.builds, name)
			name = command[0]
		}
		if !filepath.IsAbs(name) || !exists(name) {
			need.Program(r.t, name)
		}
	}
}

var building sync.Mutex

// build puts one of the builders' programs beside the daemons, unless it is there.
func build(t *testing.T, bin, name string) {
	building.Lock()
	defer building.Unlock()
	file := filepath.Join(bin, name)
	if exists(file) {
		return
	}
	cmd := exec.Command(builders[name][0])
	for _, arg := range builders[name][1:] {
		cmd.Args = append(cmd.Args, strings.ReplaceAll(arg, "FILE", file))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func (r *scriptRun) session(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: session FILE")
	}
	if r.c == nil {
		for _, name := range r.builds {
			build(r.t, programs(r.t, r.scale), name)
		}
		r.c = r.place.newCluster(r.t, r.scale, r.expected)
		if r.threeNodes {
			r.c.start(r.t)
		}
	}
	home := ts.MkAbs(".")
	evidence.Watch(r.t, home)
	docs, err := filepath.Abs("../../docs")
	ts.Check(err)
	env := []string{
		"HOME=" + home, "TMPDIR=" + home, "TERM=dumb", "LC_ALL=C", "PATH=" + r.c.Bin + ":" + os.Getenv("PATH"),
		fmt.Sprintf("T=%s-%d-%d", args[0], os.Getpid(), serial.Add(1)), fmt.Sprint("SCALE=", r.scale),
		"DC_DIR=" + r.c.Dir, "DC_MOUNT=" + r.c.Mount(1), "DOCS=" + docs,
	}
	for n := 1; n <= nodes; n++ {
		env = append(env, "DC"+strconv.Itoa(n)+"="+r.c.Mount(n))
	}
	begin := time.Now()
	err = play(r.t, home, env, ts.ReadFile(args[0]), r.c.resume)
	ts.Logf("session %s took %v", args[0], time.Since(begin).Round(time.Millisecond))
	if err != nil {
		// The cause stands on both sides of the logs, since a long output may be cut in the middle.
		ts.Fatalf("%s: %v\n%s\n%[1]s: %[2]v", args[0], err, r.c.Logs())
	}
}

func long() bool { return os.Getenv("DC_LONG") != "" }

func condition(name string) (bool, error) {
	switch name {
	case "root":
		return os.Geteuid() == 0, nil
	case "long":
		return long(), nil
	case "ptrace":
		scope, err := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope")
		return err != nil || string(scope) == "0\n", nil
	case "sandbox", "images", "limits":
		log, err := firstLog()
		if name == "images" && need.InCI() && err == nil {
			_, err = exec.LookPath("runc")
		}
		return strings.Contains(log, " "+name+"=true"), err
	}
	return false, fmt.Errorf("unknown condition %q", name)
}

// firstLog starts a single node and returns its log, which says what tasks can have on this machine.
var firstLog = sync.OnceValues(func() (string, error) {
	bin, err := installed[binaries.Real]()
	if err != nil {
		return "", err
	}
	c := clusterIn("probe", bin)
	err = c.Up(1)
	log, readErr := os.ReadFile(filepath.Join(c.Dir, "n1", "dcd.log"))
	return string(log), errors.Join(err, readErr, c.down(func() {}))
})
