package evidence

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// hangsEnv names the directory of a test that runs into its timeout, in a process of its own.
const hangsEnv = "DC_TEST_EVIDENCE_HANGS"

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "dcd" {
		pretendToServe()
		return
	}
	m.Run()
}

func pretendToServe() {
	_ = unix.Prctl(unix.PR_SET_PTRACER, unix.PR_SET_PTRACER_ANY, 0, 0, 0) // it fails without Yama
	done := make(chan struct{})
	go func() {
		defer close(done)
		fmt.Fprintln(os.Stderr, "node runs")
		fmt.Println()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	<-done
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startDaemon runs this program as dcd until the test ends. It logs to dir/n1/dcd.log.
func startDaemon(t testing.TB, dir string) *os.Process {
	self, err := os.Executable()
	must(t, err)
	must(t, os.MkdirAll(dir+"/n1", 0o755))
	must(t, os.Symlink(self, dir+"/dcd"))
	log, err := os.Create(dir + "/n1/dcd.log")
	must(t, err)
	defer log.Close()
	cmd := exec.Command(dir + "/dcd")
	cmd.Stderr = log
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // so the first goroutine has left its processor when the second runs
	_, err = cmd.StdinPipe()
	must(t, err)
	ready, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	_, err = bufio.NewReader(ready).ReadByte()
	must(t, err)
	return cmd.Process
}

// A failedTest only says that it has failed.
type failedTest struct {
	testing.TB
	log *strings.Builder
}

func (failedTest) Failed() bool { return true }

func (f failedTest) Logf(format string, args ...any) { fmt.Fprintf(f.log, format+"\n", args...) }

// checkFiles wants one directory in the log, and there one file for each pattern, which contains the text.
func checkFiles(t *testing.T, log string, want map[string]string) {
	t.Helper()
	if strings.Count(log, "evidence: "+os.Getenv("DC_FAILURES")) != 1 || strings.Contains(log, "incomplete") {
		t.Fatalf("the test has logged:\n%s", log)
	}
	_, dir, _ := strings.Cut(log, "evidence: ")
	dir, _, _ = strings.Cut(dir, "\n")
	for pattern, text := range want {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		if len(files) != 1 {
			t.Errorf("%s matches %q, want one file", pattern, files)
		} else if got, err := os.ReadFile(files[0]); !strings.Contains(string(got), text) {
			t.Errorf("%s lacks %q: %v\n%s", pattern, text, err, got)
		}
	}
}

func TestAFailedTestKeepsTheEvidenceOfItsPausedDaemon(t *testing.T) {
	t.Setenv("DC_FAILURES", t.TempDir())
	var log strings.Builder
	t.Run("fails", func(t *testing.T) {
		failed, dir := failedTest{t, &log}, t.TempDir()+"/1"
		Seed(failed, "SEED=7")
		Watch(failed, dir)
		startDaemon(t, dir+"0") // another test's
		must(t, startDaemon(t, dir).Signal(syscall.SIGSTOP))
		Watch(failed)
	})
	if !strings.Contains(log.String(), "seed: SEED=7\n") {
		t.Errorf("the log lacks the seed:\n%s", &log)
	}
	checkFiles(t, log.String(), map[string]string{
		"seed.txt": "SEED=7", "load.txt": "/proc/loadavg", "test.txt": t.Name(),
		"logs/*/n1/dcd.log": "node runs", "dcd-*.txt": "evidence.pretendToServe\n",
	})
}

func TestAPassedTestKeepsNothing(t *testing.T) {
	top := t.TempDir()
	t.Setenv("DC_FAILURES", top)
	t.Run("passes", func(t *testing.T) { Watch(t, t.TempDir()) })
	if kept, err := os.ReadDir(top); len(kept) > 0 || err != nil {
		t.Errorf("got %v, %v", kept, err)
	}
}

func TestLogsAreFoundOnATmpfsBesideAHungMount(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	t.Setenv("DC_FAILURES", t.TempDir())
	dir := t.TempDir()
	mount := func(path, kind, options string) {
		must(t, os.Mkdir(path, 0o755))
		must(t, unix.Mount("test", path, kind, 0, options))
		t.Cleanup(func() { must(t, unix.Unmount(path, unix.MNT_DETACH)) })
	}
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0) // which nobody reads
	must(t, err)
	defer unix.Close(device)
	mount(dir+"/dc", "fuse", fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other", device))
	mount(dir+"/disk", "tmpfs", "")
	must(t, os.Symlink("dc/file", dir+"/a.log"))
	must(t, os.WriteFile(dir+"/disk/log", []byte("node runs"), 0o644))
	must(t, os.Mkdir(dir+"/log", 0o755))
	must(t, os.WriteFile(dir+"/log/1.log", []byte("entries"), 0o644))
	failed := failedTest{t, &strings.Builder{}}
	Watch(failed, dir)
	Keep(failed)
	checkFiles(t, failed.log.String(), map[string]string{"logs/*/*/*log": "node runs"})
}

func TestEvidenceIsKeptBeforeTheTimeout(t *testing.T) {
	if dir := os.Getenv(hangsEnv); dir != "" {
		Watch(t, dir)
		time.Sleep(time.Hour)
	}
	t.Setenv("DC_FAILURES", t.TempDir())
	dir := t.TempDir()
	startDaemon(t, dir)
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=16s")
	cmd.Env = append(os.Environ(), hangsEnv+"="+dir)
	out, err := cmd.CombinedOutput()
	if !strings.Contains(string(out), "test timed out") {
		t.Fatalf("got %v:\n%s", err, out)
	}
	checkFiles(t, string(out), map[string]string{
		"logs/*/n1/dcd.log": "node runs", "dcd-*.txt": "evidence.pretendToServe\n",
	})
}
