package fs_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/synth"
)

const patience = 500 * time.Millisecond

// watched is a mount with little patience, whose files wait until free is called: `stuck` and the stream `deaf` whatever happens, the stream `quiet` unless it is interrupted.
type watched struct {
	*fs.Mounted
	free    func()
	waiting atomic.Int32
	overdue atomic.Int32
	fatal   chan error
	logged  chan string
}

func (w *watched) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "level=ERROR") {
		w.logged <- string(line)
	}
	return len(line), nil
}

func mountWatched(t *testing.T) *watched {
	freed := make(chan struct{})
	w := &watched{free: sync.OnceFunc(func() { close(freed) }), fatal: make(chan error, 1), logged: make(chan string, 8)}
	heed := func(ctx context.Context) ([]byte, error) {
		w.waiting.Add(1)
		select {
		case <-freed:
		case <-ctx.Done():
		}
		return nil, ctx.Err()
	}
	ignore := func(context.Context) ([]byte, error) { return heed(context.Background()) }
	stream := func(key string, fn func(context.Context) ([]byte, error)) synth.File {
		return synth.Stream(key, synth.StreamSpec{Open: func(context.Context, uint32) (synth.Source, error) { return synth.Once(fn), nil }})
	}
	room := newMemory("t")
	room.extra = map[string]synth.Node{"stuck": synth.Value("t/stuck", synth.ValueSpec{Read: ignore}), "deaf": stream("t/deaf", ignore), "quiet": stream("t/quiet", heed)}
	var err error
	w.Mounted, err = fs.Mount(fs.Config{
		Mountpoint: filepath.Join(t.TempDir(), "dc"), Rooms: map[string]synth.Dir{"t": room}, Log: slog.New(slog.NewTextHandler(w, nil)),
		Patience: patience, Overdue: func() { w.overdue.Add(1) }, Fatal: func(err error) { w.fatal <- err },
	})
	if err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	t.Cleanup(func() {
		w.free()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := w.Unmount(ctx); err != nil {
			t.Error(err)
		}
		_ = unix.Unmount(w.Path(), unix.MNT_DETACH) // one that was cut is left to the next daemon
	})
	return w
}

// cat starts to read a file, and returns when its handler waits.
func (w *watched) cat(t *testing.T, name string) (_ *os.Process, ended <-chan error) {
	t.Helper()
	cmd := exec.Command("cat", w.Path()+"/t/"+name)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	end := make(chan error, 1)
	go func() { end <- cmd.Wait() }()
	until(t, "the handler waiting", func() bool { return w.waiting.Load() > 0 })
	return cmd.Process, end
}

func soon[T any](t *testing.T, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(30 * time.Second):
		t.Fatalf("waited in vain for %s", what)
	}
	return v
}

func TestCallersOfAStuckHandlerAreFreed(t *testing.T) {
	w := mountWatched(t)
	_, ended := w.cat(t, "stuck")
	if err := soon(t, "the caller's end", ended); err == nil {
		t.Error("cat has succeeded")
	}
	if err := soon(t, "the daemon's end", w.fatal); !strings.Contains(err.Error(), "the mount hangs") {
		t.Errorf("the daemon ends with %v", err)
	}
	if line := soon(t, "the log", w.logged); !strings.Contains(line, "overdue") || !strings.Contains(line, "watchdog_test.go") {
		t.Errorf("the log has not the handler's stack: %s", line)
	}
	if n := w.overdue.Load(); n != 1 {
		t.Errorf("%d requests were counted, want 1", n)
	}
}

func TestAWaiterThatIgnoresItsInterruptIsStuck(t *testing.T) {
	w := mountWatched(t)
	cat, ended := w.cat(t, "deaf")
	_ = cat.Kill()
	_ = soon(t, "the caller's end", ended)
	_ = soon(t, "the daemon's end", w.fatal)
}

func TestStreamsAndLocksMayBeWaitedFor(t *testing.T) {
	w := mountWatched(t)
	_, ended := w.cat(t, "quiet")
	expect(t, w.Path(), `exec 3>t/l; flock 3; flock t/l echo second 3>&- & sleep 1.2; exec 3>&-; wait`, "second")
	w.free()
	if err := soon(t, "the stream's end", ended); err != nil || w.overdue.Load() > 0 {
		t.Errorf("cat: %v; %d requests were overdue", err, w.overdue.Load())
	}
}

func TestAnAbortFromOutsideEndsTheServerAndItsWaiters(t *testing.T) {
	w := mountWatched(t)
	var st unix.Stat_t
	if err := unix.Stat(w.Path(), &st); err != nil {
		t.Fatal(err)
	}
	_, ended := w.cat(t, "quiet")
	if err := os.WriteFile("/sys/fs/fuse/connections/"+strconv.Itoa(int(unix.Minor(st.Dev)))+"/abort", []byte("1"), 0); err != nil {
		t.Skip(err)
	}
	_ = soon(t, "the caller's end", ended)
	soon(t, "the server's end", w.Done())
}

// watchedEnv gives the daemon of [daemonEnv] little patience, a file `stuck`, and a file `stop` whose handler has it stopped.
const watchedEnv = "DC_TEST_WATCHED"

func watchedDaemon(cfg fs.Config) fs.Config {
	room := newMemory("t")
	room.extra["stuck"] = synth.Value("t/stuck", synth.ValueSpec{Read: func(context.Context) ([]byte, error) { select {} }})
	room.extra["stop"] = synth.Value("t/stop", synth.ValueSpec{
		Read: func(context.Context) ([]byte, error) { return nil, nil },
		Write: func(context.Context, []byte) error {
			err := unix.Kill(os.Getpid(), unix.SIGSTOP)
			for range 3 { // so that the watchdog sees the request afterwards
				time.Sleep(patience / 12)
			}
			return err
		},
	})
	cfg.Rooms["t"], cfg.Patience, cfg.Fatal = room, patience, func(error) { os.Exit(3) }
	return cfg
}

func TestADaemonEndsForAStuckRequestAndNotForHavingBeenStopped(t *testing.T) {
	t.Setenv(watchedEnv, "1")
	at := filepath.Join(t.TempDir(), "dc")
	cmd := daemon(t, at)
	defer func() { _ = unix.Unmount(at, unix.MNT_DETACH) }()
	pid := strconv.Itoa(cmd.Process.Pid)
	// The shell stays outside the mount, since a look at its directory would wait for the stopped daemon.
	expect(t, "/", `echo > `+at+`/t/stop & until grep -q stopped /proc/`+pid+`/status; do sleep .01; done
		sleep 1.2; kill -CONT `+pid+`; wait $! && ls `+at, "t")
	if out, err := shell(t, at, `cat t/stuck`); err == nil {
		t.Errorf("cat has succeeded: %s", out)
	}
	if exit, ok := errors.AsType[*exec.ExitError](cmd.Wait()); !ok || exit.ExitCode() != 3 {
		t.Errorf("the daemon ended with %v", exit)
	}
}
