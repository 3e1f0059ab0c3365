package fs_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/tests/need"
)

// A counter is a stream whose reads give the lines 1, 2, 3 and so on. One with forgets ignores its saved state.
type counter struct {
	key                string
	forgets, stateless bool
	failures           atomic.Int64 // how many opens are still to fail
}

type counterHandle struct {
	*counter
	n int
}

func (c *counter) Key() string                              { return c.key }
func (c *counter) Attr(context.Context) (synth.Attr, error) { return synth.Attr{Mode: 0o666}, nil }

func (c *counter) Open(ctx context.Context, _ uint32) (_ synth.Handle, err error) {
	if c.failures.Add(-1) >= 0 {
		return nil, dc.Errorf(dc.Unavailable, "", "", "no leader")
	}
	h := &counterHandle{counter: c}
	if !c.forgets {
		h.n, _, err = synth.Resumed[int](ctx)
	}
	return h, err
}

func (h *counterHandle) Read(_ context.Context, dst []byte, _ int64) (int, error) {
	h.n++
	return copy(dst, fmt.Sprintln(h.n)), nil
}

func (h *counterHandle) Suspend(context.Context) (json.RawMessage, error) {
	return handover.Marshal(h.n)
}

func (h *counterHandle) Reopenable() bool { return h.stateless && h.n == 0 }
func (h *counterHandle) Stream() bool     { return true }
func (h *counterHandle) Release()         {}

// A restarting is a mount that a test restarts, with a shell that keeps its descriptors.
type restarting struct {
	*testing.T
	cfg   fs.Config
	m     *fs.Mounted
	room  *memory
	table *handover.Table
	in    io.Writer
	out   *bufio.Reader
}

func newRestarting(t *testing.T) *restarting {
	r := &restarting{T: t, room: newMemory("t")}
	for _, c := range []*counter{{key: "t/counter", stateless: true}, {key: "t/forgets", forgets: true}} {
		r.room.extra[filepath.Base(c.key)] = c
	}
	var err error
	r.table, err = handover.NewTable()
	r.must(err)
	r.cfg = fs.Config{
		Mountpoint: filepath.Join(t.TempDir(), "dc"), Node: 7, Rooms: map[string]synth.Dir{"t": r.room},
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Table: r.table,
	}
	if r.m, err = fs.Mount(r.cfg); err != nil {
		need.Missing(t, "a way to mount FUSE ("+err.Error()+")")
	}
	cmd := exec.Command("bash")
	in, err := cmd.StdinPipe()
	r.must(err)
	out, err := cmd.StdoutPipe()
	r.must(err)
	r.must(cmd.Start())
	r.in, r.out = in, bufio.NewReader(out)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		r.must(r.m.Unmount(ctx))
		_, _, _ = in.Close(), cmd.Wait(), r.table.Close()
	})
	r.want("exec 2>&1; export LC_ALL=C; T="+r.m.Path()+"/t; cd $T", "")
	return r
}

func (r *restarting) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *restarting) send(script string) { fmt.Fprintf(r.in, "%s\necho END\n", script) }

// receive reads the output of what was sent, which must contain want, or be empty if that is.
func (r *restarting) receive(want string) {
	r.Helper()
	var got string
	for !strings.HasSuffix(got, "END\n") {
		line, err := r.out.ReadString('\n')
		r.must(err)
		got += line
	}
	if got = strings.TrimSpace(strings.TrimSuffix(got, "END\n")); got != want && (want == "" || want[0] != '~' ||
		!strings.Contains(got, want[1:])) {
		r.Errorf("got %q, want %q", got, want)
	}
}

func (r *restarting) want(script, want string) {
	r.Helper()
	r.send(script)
	r.receive(want)
}

// restart calls meanwhile while nobody serves. With crash, nothing but the table is left.
func (r *restarting) restart(crash bool, meanwhile func()) {
	r.m = restarttest.Restart(r.T, r.m, func(left *handover.State) fs.Config {
		fd, err := unix.FcntlInt(uintptr(r.table.Descriptor()), unix.F_DUPFD_CLOEXEC, 0)
		r.must(err)
		r.must(r.table.Close())
		r.table, err = handover.OpenTable(fd)
		r.must(err)
		cfg := r.cfg
		if cfg.Table = r.table; crash {
			cfg.Inherited, _ = handover.New()
		}
		if meanwhile != nil {
			meanwhile()
		}
		return cfg
	})
}

func (r *restarting) awaitWaits(n int) {
	until(r.T, "the waits", func() bool { return len(r.m.Waits()) == n })
}

func TestAPlannedRestartKeepsDescriptorsAndDirectories(t *testing.T) {
	r := newRestarting(t)
	r.want(`mkdir -p a/b; cd a/b; echo v > file; exec 3<$T/counter; dd bs=9 count=1 status=none <&3`, "1")
	for i := 2; i < 5; i++ {
		r.room.extra["counter"].(*counter).failures.Store(2)
		r.restart(false, func() { r.send(`dd bs=9 count=1 status=none <&3; /bin/pwd; cat file`) })
		r.receive(fmt.Sprintf("%d\n%s/t/a/b\nv", i, r.m.Path()))
	}
}

func TestADescriptorThatCannotBeResumedIsStale(t *testing.T) {
	r := newRestarting(t)
	r.want(`mkdir gone; echo v > file; exec 3<file 4<forgets 5>>file 6<gone; dd bs=9 count=1 status=none <&4`, "1")
	r.restart(false, func() { r.must(r.room.Rmdir(t.Context(), "gone")) })
	for _, script := range []string{`cat <&3`, `head -n 1 <&4`, `/bin/echo x >&5`, `ls /dev/fd/6/`} {
		r.want(script, "~Stale file handle")
	}
	r.want(`cat ../.dc/errors`, "~did not survive a restart of the node's daemon")
	r.want(`cat file`, "v")
}

func TestAListingGoesOnAfterARestart(t *testing.T) {
	r := newRestarting(t)
	const names = 2*dc.MaxScanPage + 10
	for i := range names {
		_, _, err := r.room.Create(t.Context(), fmt.Sprint("name-", i), 0, 0o644)
		r.must(err)
	}
	fd, err := unix.Open(r.m.Path()+"/t", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	r.must(err)
	defer unix.Close(fd)
	var all []string
	for buf := make([]byte, 16*dc.KiB); ; r.restart(false, nil) {
		n, err := unix.ReadDirent(fd, buf)
		if r.must(err); n == 0 {
			break
		}
		_, _, all = unix.ParseDirent(buf[:n], -1, all)
	}
	seen := map[string]bool{}
	for _, name := range all {
		seen[name] = true
	}
	if want := names + len(r.room.extra); len(all) != want || len(seen) != want {
		t.Errorf("got %d names, %d of them distinct; want %d", len(all), len(seen), want)
	}
}

func TestAWaitForALockOutlastsRestarts(t *testing.T) {
	r := newRestarting(t)
	r.want(`exec 3<counter; flock 3; flock counter echo got it 3<&- &`, "")
	for range 3 {
		r.awaitWaits(1)
		r.restart(false, nil)
	}
	r.awaitWaits(1)
	r.want(`flock -n counter true || echo held; flock -u 3; wait $!`, "held\ngot it")
}

func TestAWaitThatIsInterruptedDuringARestartEnds(t *testing.T) {
	r := newRestarting(t)
	r.want(`exec 3<counter; flock 3; flock counter echo got it 3<&- &`, "")
	r.awaitWaits(1)
	r.restart(false, func() { r.want(`kill $!`, "") })
	r.want(`wait $! 2>/dev/null; echo $?`, "~143")
}

func TestAfterACrashOnlyWhatLostNothingGoesOn(t *testing.T) {
	r := newRestarting(t)
	r.want(`mkdir -p a/b; exec 3<counter 4<counter 5<counter 6<a; cd a/b; flock 5`, "")
	r.want(`dd bs=9 count=1 status=none <&4`, "1")
	r.restart(true, nil)
	r.want(`dd bs=9 count=1 status=none <&3; /bin/pwd; ls /dev/fd/6/`, "1\n"+r.m.Path()+"/t/a/b\nb")
	r.want(`sh -c 'head -n 1 <&4'`, "~Stale file handle") // bash crashes if it cannot examine its input
	r.want(`sh -c 'head -n 1 <&5'`, "~Stale file handle")
	r.want(`flock -n $T/counter echo free`, "free")
}

func TestAMountAtAnotherPathIsNotTakenOver(t *testing.T) {
	r := newRestarting(t)
	old := r.m.Path()
	r.cfg.Mountpoint = filepath.Join(t.TempDir(), "dc")
	t.Cleanup(func() { r.must(r.m.Unmount(context.Background())) }) // before that directory is removed
	r.restart(false, nil)
	r.want(`ls`, "~not connected")
	r.want(`cd /; ls `+old+`; ls `+r.m.Path(), "t")
}

func TestAFileIsTheSameInodeAfterACrash(t *testing.T) {
	r := newRestarting(t)
	r.want(`echo v > file`, "")
	fd, err := unix.Open(r.m.Path()+"/t/file", unix.O_PATH|unix.O_CLOEXEC, 0)
	r.must(err)
	defer unix.Close(fd)
	r.restart(true, nil)
	r.want(fmt.Sprintf(`cat file /proc/%d/fd/%d`, os.Getpid(), fd), "v\nv")
}

func TestALongCommandBeginsAgainAfterARestart(t *testing.T) {
	r := newRestarting(t)
	var begun atomic.Int64
	long := synth.Command{Name: "long", Do: func(ctx context.Context, _ []string) error {
		if begun.Add(1) == 1 {
			<-ctx.Done()
		}
		return ctx.Err()
	}}
	r.room.mu.Lock()
	r.room.extra["ctl"] = synth.Ctl("t/ctl", synth.CtlSpec{Long: "long", Commands: []synth.Command{long}})
	r.room.mu.Unlock()
	r.send(`echo long > ctl; echo $?`)
	until(t, "the command", func() bool { return begun.Load() == 1 })
	r.restart(false, nil)
	if r.receive("0"); begun.Load() != 2 {
		t.Errorf("it was begun %d times, want 2", begun.Load())
	}
}
