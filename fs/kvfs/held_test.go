package kvfs_test

import (
	"fmt"
	"os"
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/kvfs"
	"missingos/fs/synth"
	"missingos/tests/need"
)

// heldPrelude follows copyPrelude. serve is what nginx does with a descriptor in its cache.
const heldPrelude = `
import threading
values = [b'limit=5', b'limit=1000000', b'l', b'm', b'', b'x', *map(os.urandom, (300000, 8192, 8193)), b'short']
def serve(fd, path=row):
    size, got = os.stat(path).st_size, b''
    while len(got) < size:
        part = send(fd, size - len(got), len(got)); assert part, (size, len(got)); got += part
    return got
def follow(*checks):
    for writer in writers:
        for value in values:
            put(writer, value)
            for check in checks: same(check(), value)
def held(value=b'first'):
    put(row, value); fd = os.open(row, os.O_RDONLY); os.fstat(fd); same(serve(fd), value)
    return fd
def apart(): # a descriptor whose inode is not that of the name
    put(row, b'first'); writer = os.open(row, os.O_WRONLY); fd = os.open(row, os.O_RDONLY); os.close(writer)
    return fd
def in_thread(f):
    got = []; t = threading.Thread(target=lambda: got.append(f())); t.start(); t.join()
    return got[0]
def worker(start): # another process, which calls start once, and its result for each call
    import multiprocessing
    ours, theirs = multiprocessing.Pipe()
    if not os.fork():
        try:
            ours.close(); f = start(); theirs.send(None)
            while theirs.recv(): theirs.send(f())
        except EOFError: pass
        except BaseException: import traceback; traceback.print_exc()
        os._exit(0)
    theirs.close(); ours.recv()
    return lambda: ours.send(True) or ours.recv()
def server(): fd = os.open(row, os.O_RDONLY); serve(fd); return lambda: serve(fd)
def attempt(fd):
    try: return serve(fd)
    except OSError as e: return e.errno
def careful_server(serves=True):
    fd = os.open(row, os.O_RDONLY); serves and serve(fd)
    return lambda: attempt(fd)
def one_inode(): import ctypes; assert ctypes.CDLL(None).prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
`

func TestADescriptorThatIsHeldOpenServesTheNewValueAfterAStat(t *testing.T) {
	need.Program(t, "python3")
	dir, s := mount(t)
	other := mountTree(t, kvfs.New(s))
	expect(t, dir, "mkdir t", "")
	for name, tt := range map[string]struct {
		script    string
		needsRoot bool // to see the calls of threads
	}{
		"alone": {script: `
fd = held(); time.sleep(1.1); follow(lambda: serve(fd))  # no longer the stat before a first read`},
		"on-an-inode-apart": {script: `fd = apart(); follow(lambda: serve(fd))`},
		"on-several-inodes": {script: `
a = apart(); b = apart(); c = held(); follow(*[lambda fd=fd: serve(fd) for fd in (a, b, c)])`},
		"in-several-workers": {script: `put(row, b'first'); follow(worker(server), worker(server), worker(server))`},
		"beside-an-idle-one": {script: `fd = held(); idle = worker(server); follow(lambda: serve(fd))`},
		"beside-other-stats": {script: `
fd = held(); look = worker(lambda: lambda: os.stat(row).st_size); follow(lambda: [look(), serve(fd)][1])`},
		"after-read":    {script: `fd = held(); follow(lambda: serve(fd), lambda: os.pread(fd, 1 << 20, 0))`},
		"until-its-end": {script: `fd = apart(); follow(lambda: [os.stat(row), os.lseek(fd, 0, 0), cat(fd)][2])`},
		"after-fstat":   {script: `fd = held(); idle = worker(server); follow(lambda: serve(fd, fd))`},
		"stat-in-other-thread": {needsRoot: true, script: `
fd = held(); follow(lambda: send(fd, in_thread(lambda: os.stat(row).st_size), 0))`},
		"inherited": {needsRoot: true, script: `
fd = held(); follow(*[worker(lambda: lambda: serve(fd)) for _ in range(2)])`},
		"generated": {script: `
ctl = os.path.dirname(row) + '/.dc/ctl'; fd = os.open(ctl, os.O_RDONLY); os.fstat(fd)
for versions in 2, 3, 10, 1:
    put(ctl, b'versions %d\n' % versions)
    same(serve(fd, ctl), subprocess.check_output(['cat', ctl]))`},
		"an-open-ends-no-copy": {needsRoot: true, script: `
old = os.urandom(400000); put(row, old); fd = os.open(row, os.O_RDONLY); start = send(fd, 5000)
put(writers[1], b'new'); same(in_thread(lambda: open(row, 'rb').read()), b'new'); same(start + cat(fd), old)`},
		"a-stat-ends-no-copy": {script: `
old = os.urandom(900000); put(row, old)
look = worker(lambda: (fd := os.open(row, os.O_RDONLY)) and (lambda: os.stat(row)))
fd = os.open(row, os.O_RDONLY); start = send(fd, 5000); put(writers[1], os.urandom(900000)); look()
same(start + cat(fd), old)`},
		"beside-a-slow-copy": {script: `
for size in 10, 400000, 600000:
    for holder_first in True, False:
        old, new = os.urandom(400000), os.urandom(size); path = row + str(size) + str(holder_first); put(path, old)
        def holder(): fd = os.open(path, os.O_RDONLY); serve(fd, path); return lambda: serve(fd, path)
        if holder_first: ask = worker(holder)
        fd = os.open(path, os.O_RDONLY); start = send(fd, 5000, 0)
        if not holder_first: ask = worker(holder)
        put(writers[1] + path[len(row):], new); same(ask(), new); same(start + send(fd, offset=5000), old)`},
		"an-heir-ends-no-copy-of-a-stranger": {needsRoot: true, script: `
def copier(): fd = os.open(row, os.O_RDONLY); start = send(fd, 2, 0); return lambda: start + send(fd, offset=2)
fd = held(); rest, heir = worker(copier), worker(lambda: lambda: serve(fd))
put(writers[1], b'a longer one'); same(heir(), b'a longer one'); same(rest(), b'first')`},
		"one-inode-and-several-workers": {script: `
one_inode(); put(row, b'first'); follow(worker(server), worker(server), worker(server))`},
		"one-inode-and-an-idle-one": {script: `
one_inode(); fd = held(); idle = worker(server); follow(lambda: serve(fd))`},
		"one-inode-and-an-offset": {script: `
one_inode(); old = os.urandom(400000); put(row, old); ask = worker(careful_server)
fd = os.open(row, os.O_RDONLY); start = send(fd, 5000); put(writers[1], b'new')
same(ask(), errno.EINVAL); same(start + cat(fd), old); same(ask(), b'new')`},
		"one-inode-and-pages-to-come": {script: `
one_inode(); old = os.urandom(900000); put(row, old); ask = worker(lambda: careful_server(False))
fd = os.open(row, os.O_RDONLY); start = send(fd, 5000, 0); time.sleep(0.1); put(writers[1], b'new')
same(ask(), errno.EINVAL); same(start + send(fd, offset=5000), old); same(ask(), b'new')`},
		"one-inode-and-a-full-pipe": {needsRoot: true, script: `
one_inode(); old = os.urandom(400000); put(row, old); ask = worker(careful_server); out, into = os.pipe()
if not os.fork():
    fd, at = os.open(row, os.O_RDONLY), 0
    while n := os.sendfile(into, fd, at, 1 << 20): at += n
    os._exit(0)
os.close(into); start = os.read(out, 1); put(writers[1], b'new')
same(ask(), errno.EINVAL); same(start + open(out, 'rb').read(), old); same(ask(), b'new')`},
		"inherited-during-a-copy": {needsRoot: true, script: `
old = os.urandom(400000); put(row, old); fd = os.open(row, os.O_RDONLY); start = send(fd, 5000)
ask = worker(lambda: lambda: attempt(fd)); put(writers[1], b'new')
same(ask(), errno.EINVAL); same(start + cat(fd), old); same(ask(), b'new')`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if tt.needsRoot && os.Geteuid() != 0 {
				need.Missing(t, "root")
			}
			const run = "python3 -S - %s/t/%s %s/t/%[2]s %[4]s/local <<'END'%s%s\nEND"
			expect(t, dir, fmt.Sprintf(run, dir, name, other, t.TempDir(), copyPrelude+heldPrelude, tt.script), "")
		})
	}
}

func TestADescriptorThatIsHeldOverARestartServesTheNewValueAfterAStat(t *testing.T) {
	need.Program(t, "python3")
	s := newStore(t)
	other := mountTree(t, kvfs.New(s))
	sh := restarttest.NewShell(t, "kv", func() synth.Dir { return kvfs.New(s) })
	// The descriptor 4 has an inode of its own, because a writer has the usual one.
	sh.Want(`mkdir t; echo first >t/row; exec 3<t/row 5<>t/row 4<t/row 5<&-
		coproc python3 -Suc 'if 1:
		import os, sys
		fds, (out, into) = [os.open("/dev/fd/" + n, os.O_RDONLY) for n in "34"], os.pipe()
		for _ in sys.stdin:
			size = os.stat("t/row").st_size
			print(*[os.read(out, os.sendfile(into, fd, 0, size)).decode().strip() for fd in fds])'
		serve() { echo >&${COPROC[1]}; lines 1 <&${COPROC[0]}; }; serve`, "first first")
	for _, value := range []string{"a-longer-value", "less", "same"} {
		sh.Restart(func() { expect(t, other, "echo "+value+" >t/row", "") })
		sh.Want("serve", value+" "+value)
	}
}
