package restarttest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc/handover"
)

// A Shell is a bash in the directory of one tree, which keeps its descriptors while the mount is restarted. $TMP is a
// scratch directory, `await CONDITION` polls, `bytes N` copies one read, and `lines N` reads no more than so many.
type Shell struct {
	t       testing.TB
	config  func() fs.Config
	mounted *fs.Mounted
	table   *handover.Table
	in      io.Writer
	out     *os.File
	lines   *bufio.Reader
}

// NewShell mounts /dc/NAME. tree is called for each daemon.
func NewShell(t testing.TB, name string, tree func() synth.Dir) *Shell {
	t.Helper()
	s, mountpoint, scratch := &Shell{t: t}, filepath.Join(t.TempDir(), "dc"), t.TempDir()
	s.config = func() fs.Config {
		return fs.Config{
			Mountpoint: mountpoint, Node: 1, Rooms: map[string]synth.Dir{name: tree()}, Table: s.table,
			Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Poll: true,
		}
	}
	var err error
	s.table, err = handover.NewTable()
	s.must(err)
	if s.mounted, err = fs.Mount(s.config()); err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	// Not from its standard input, which bash gives up if a redirection of that cannot be examined.
	bash := exec.Command("bash", "-c", `exec 99<&0 </dev/null; while read -r -d '' -u 99; do eval "$REPLY"; done`)
	bash.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	s.in, err = bash.StdinPipe()
	s.must(err)
	out, err := bash.StdoutPipe()
	s.must(err)
	s.must(bash.Start())
	s.out, s.lines = out.(*os.File), bufio.NewReader(out)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_, _ = unix.Kill(-bash.Process.Pid, unix.SIGKILL), bash.Wait()
		s.must(s.mounted.Unmount(ctx))
		s.must(s.table.Close())
	})
	s.Want(fmt.Sprintf(`exec 2>&1; export LC_ALL=C; TMP=%s; cd %s/%s
		await() { until eval "$1"; do sleep 0.02; done; }
		bytes() { dd bs=$1 count=1 status=none; }
		lines() { local l; for _ in $(seq $1); do IFS= read -r l && printf '%%s\n' "$l"; done; }`,
		scratch, mountpoint, name), "")
	return s
}

func (s *Shell) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// Want runs a script and compares its output, without the white space at both ends.
func (s *Shell) Want(script, want string) {
	s.t.Helper()
	if got := s.run(script); got != want {
		s.t.Errorf("%s\ngot  %q\nwant %q\n%s", script, got, want, s.run("head -3 ../.dc/errors"))
	}
}

// WantStale runs a script whose output must be want, and then the message of ESTALE.
func (s *Shell) WantStale(script, want string) {
	s.t.Helper()
	if got := s.run(script); !strings.HasPrefix(got, want) || !strings.HasSuffix(got, "Stale file handle") {
		s.t.Errorf("%s\ngot  %q\nwant %q and ESTALE", script, got, want)
	}
}

func (s *Shell) run(script string) string {
	s.t.Helper()
	const end = "end of the script\n"
	fmt.Fprintf(s.in, "%s\necho %s\x00", script, end)
	s.must(s.out.SetReadDeadline(time.Now().Add(time.Minute)))
	var got string
	for !strings.HasSuffix(got, end) {
		line, err := s.lines.ReadString('\n')
		if got += line; err != nil {
			s.t.Fatalf("%s\ngot %q, %v", script, got, err)
		}
	}
	return strings.TrimSpace(strings.TrimSuffix(got, end))
}

// Restart is a planned one. The functions are called while nobody serves.
func (s *Shell) Restart(meanwhile ...func()) { s.restart(false, meanwhile) }

// Crash leaves the next daemon only its table. Unlike a real crash it lets the handles call the cluster first.
func (s *Shell) Crash(meanwhile ...func()) { s.restart(true, meanwhile) }

func (s *Shell) restart(crash bool, meanwhile []func()) {
	s.mounted = Restart(s.t, s.mounted, func(*handover.State) fs.Config {
		fd, err := unix.FcntlInt(uintptr(s.table.Descriptor()), unix.F_DUPFD_CLOEXEC, 0)
		s.must(err)
		s.must(s.table.Close())
		s.table, err = handover.OpenTable(fd)
		s.must(err)
		for _, do := range meanwhile {
			do()
		}
		cfg := s.config()
		if crash {
			cfg.Inherited, _ = handover.New()
		}
		return cfg
	})
}
