package datafs_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// lockTests are about locks among processes. Locks belong to processes, so they are tried by a script of several, in which `there` is the directory as the others see it.
var lockTests = []syscallTest{
	{"byte-range locks", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f = open("f", "w+b")
fcntl.lockf(f, fcntl.LOCK_EX, 10, 5)
def tries(start, n, kind=fcntl.LOCK_EX):
    try:
        fcntl.lockf(open(there + "/f", "r+b"), kind | fcntl.LOCK_NB, n, start)
        return True
    except BlockingIOError:
        return False
want(other(lambda: tries(0, 5)), True)
want(other(lambda: tries(0, 6)), False)
want(other(lambda: tries(14, 1, fcntl.LOCK_SH)), False)
want(other(lambda: tries(15, 100)), True)
open("f").close() # any close of the file gives up the process's locks
want(other(lambda: tries(0, 6)), True)
`)
	}},
	{"locks go with their process", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f = open("f", "w+b")
def hold():
    g = open(there + "/f", "r+b"); fcntl.lockf(g, fcntl.LOCK_EX); fcntl.flock(g, fcntl.LOCK_EX)
    ready.set(); time.sleep(100)
ready = multiprocessing.Event()
p = multiprocessing.Process(target=hold); p.start(); ready.wait()
p.kill()
fcntl.lockf(f, fcntl.LOCK_EX); fcntl.flock(f, fcntl.LOCK_EX)
p.join()
`)
	}},
	{"a wait for a lock can be interrupted", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f = open("f", "w+b"); fcntl.lockf(f, fcntl.LOCK_EX)
def waits():
    def stop(*_): raise InterruptedError
    signal.signal(signal.SIGALRM, stop); signal.setitimer(signal.ITIMER_REAL, 0.1)
    try: fcntl.lockf(open(there + "/f", "r+b"), fcntl.LOCK_EX)
    except InterruptedError: return "interrupted"
want(other(waits), "interrupted")
fcntl.lockf(f, fcntl.LOCK_UN); fcntl.lockf(f, fcntl.LOCK_EX) # it has not gone to who gave up
`)
	}},
	{"waiting in a circle is refused", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f, g = open("f", "w+b"), open("g", "w+b"); fcntl.lockf(f, fcntl.LOCK_EX)
def waits():
    x, y = open(there + "/f", "r+b"), open(there + "/g", "r+b")
    fcntl.lockf(y, fcntl.LOCK_EX); ready.set()
    try: fcntl.lockf(x, fcntl.LOCK_EX)
    except OSError as e: os._exit(e.errno)
ready = multiprocessing.Event()
p = multiprocessing.Process(target=waits); p.start(); ready.wait()
mine = 0
try: fcntl.lockf(g, fcntl.LOCK_EX)
except OSError as e: mine = e.errno
fcntl.lockf(f, fcntl.LOCK_UN)
p.join()
want(sorted([mine, p.exitcode]), [0, errno.EDEADLK]) # whoever waited second
`)
	}},
	{"whole-file locks belong to descriptions", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f, g = open("f", "w+b"), open(there + "/f", "r+b")
fcntl.flock(f, fcntl.LOCK_SH); fcntl.flock(g, fcntl.LOCK_SH)
try: fcntl.flock(g, fcntl.LOCK_EX | fcntl.LOCK_NB); want("granted", "refused")
except BlockingIOError: pass
f.close(); fcntl.flock(g, fcntl.LOCK_EX) # waits: the kernel tells of the last close of a file a moment after close(2)
`)
	}},
	{"ranges of descriptions last until the last close", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f, g = open("f", "w+b"), open(there + "/f", "r+b")
ask(f, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, 5, 10)
os.close(os.dup(f.fileno())); open("f").close()
want(ask(g, fcntl.F_OFD_GETLK, fcntl.F_RDLCK, 0, 0)[:3], (fcntl.F_WRLCK, 5, 10))
f.close(); ask(g, fcntl.F_OFD_SETLKW, fcntl.F_WRLCK, 0, 0)
`)
	}},
	{"what is in the way can be asked", false, func(t *testing.T, a, b string) {
		python(t, a, b, `
f = open("f", "w+b"); fcntl.lockf(f, fcntl.LOCK_SH, 10, 5)
want(ask(f, fcntl.F_GETLK, fcntl.F_WRLCK, 0, 0)[0], fcntl.F_UNLCK)
def asks(kind): return other(lambda: ask(open(there + "/f"), fcntl.F_GETLK, kind, 0, 0))
want(asks(fcntl.F_RDLCK)[0], fcntl.F_UNLCK)
want(asks(fcntl.F_WRLCK), (fcntl.F_RDLCK, 5, 10, os.getpid() if os.path.samefile(".", there) else 0))
`)
	}},
}

// python runs a script in a twice: with the others on the same node, and with them on b's.
func python(t *testing.T, a, b, script string) {
	t.Helper()
	for name, there := range map[string]string{"one-node": a, "two-nodes": b} {
		t.Run(name, func(t *testing.T) {
			check(t, os.Mkdir(a+"/"+name, 0o755))
			pythonIn(t, a+"/"+name, there+"/"+name, script)
		})
	}
}

func pythonIn(t *testing.T, dir, there, script string) {
	t.Helper()
	cmd := exec.Command("python3", "-c", fmt.Sprintf(`
import errno, fcntl, multiprocessing, os, signal, struct, time
os.chdir(%q); there = %q
def ask(f, cmd, kind, start, n):
    kind, _, start, n, pid = struct.unpack("hhqqi4x", fcntl.fcntl(f, cmd, struct.pack("hhqqi4x", kind, 0, start, n, 0)))
    return kind, start, n, pid
multiprocessing.set_start_method("fork")
def want(got, wanted):
    if got != wanted: raise SystemExit("got %%r, want %%r" %% (got, wanted))
def other(f):
    q = multiprocessing.SimpleQueue()
    p = multiprocessing.Process(target=lambda: q.put(f())); p.start()
    try: return q.get()
    finally: p.join()
%s`, dir, there, script))
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		t.Errorf("%s", strings.TrimSpace(string(out)))
	} else {
		check(t, err)
	}
}
