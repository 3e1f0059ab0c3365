package kvfs_test

import (
	"fmt"
	"testing"

	"missingos/fs/kvfs"
	"missingos/tests/need"
)

// copyPrelude defines row, the path of one row, and writers, its paths on the same mount and on another.
const copyPrelude = `
import errno, fcntl, mmap, os, shutil, subprocess, sys, time
row, writers, local = sys.argv[1], sys.argv[1:3], sys.argv[3]
def put(path, value, how='>'):
    subprocess.run(['sh', '-c', 'cat %s "$0"' % how, path], input=value, check=True)
def send(fd, size=1 << 20, offset=None):
    with open(local, 'w+b', 0) as out:
        return os.pread(out.fileno(), os.sendfile(out.fileno(), fd, offset, size), 0)
def cat(fd):  # as BusyBox does it
    got = b''
    try:
        while part := send(fd): got += part
    except OSError as e:
        assert e.errno == errno.EINVAL, e
        while part := os.read(fd, 4096): got += part
    return got
def same(got, *wanted):
    assert got in wanted, (len(got), got[:40], [(len(w), w[:40]) for w in wanted])
`

func TestEveryWayToReadARowGivesOneValue(t *testing.T) {
	need.Program(t, "python3")
	dir, s := mount(t)
	other := mountTree(t, kvfs.New(s))
	expect(t, dir, "mkdir t", "")
	for name, script := range map[string]string{
		"unchanged": `
for value in b'', b'short', os.urandom(300000):
    put(row, value)
    first, second = os.open(row, os.O_RDONLY), os.open(row, os.O_RDONLY)
    same(send(first), value); same(send(second, offset=2), value[2:])
    same(send(os.open(row, os.O_RDONLY)), value)
    if value: same(mmap.mmap(os.open(row, os.O_RDONLY), 0, mmap.MAP_PRIVATE)[:], value)`,
		"written-by-the-reader": `
fd = os.open(row, os.O_RDWR | os.O_CREAT)
os.write(fd, b'one'); same(send(fd, offset=0), b'one')`,
		"replaced-before-the-copy": `
for writer in writers:
    for old, new in (b'limit=5', b'limit=1000000'), (b'limit=1000000', b'limit=5'):
        put(writer, old); fd = os.open(row, os.O_RDONLY); put(writer, new)
        same(cat(fd), old, new); os.close(fd)`,
		"replaced-during-the-copy": `
for writer in writers:
    for size in 10, 400000, 600000:
        old, new = os.urandom(400000), os.urandom(size)
        put(writer, old); fd = os.open(row, os.O_RDONLY); start = send(fd, 5000); put(writer, new)
        copy = 'import shutil, sys; shutil.copyfile(*sys.argv[1:])'
        subprocess.run([sys.executable, '-Sc', copy, row, local], check=True)
        same(open(local, 'rb').read(), new)
        same(start + cat(fd), old); os.close(fd)`,
		"shortened-while-in-a-pipe": `
put(row, b'a long value'); fd = os.open(row, os.O_RDONLY); out, into = os.pipe()
os.sendfile(into, fd, 0, 99); os.close(fd)
put(writers[1], b'short'); assert os.stat(row).st_size == 5
same(os.read(out, 99), b'a long value')`,
		"replaced-all-the-time": `
values = b'a' * 8, b'b' * 14, b'c' * 8, b'd' * 20000
for writer in writers:
    put(writer, values[0]); children = []
    for n in range(5):
        if pid := os.fork(): children.append(pid); continue
        local += str(n)
        for i in range(300):
            with open(row if n else writer, 'rb' if n else 'wb', 0) as f:
                if n % 2: os.fstat(f.fileno())
                same(cat(f.fileno()), *values) if n else f.write(values[i % 4])
        os._exit(0)
    for pid in children: assert os.waitpid(pid, 0)[1] == 0`,
		"about-to-be-replaced": `
put(row, b'old'); before = os.open(row, os.O_RDONLY)
writer = os.open(row, os.O_WRONLY | os.O_TRUNC)
same(cat(before), b'old'); same(cat(os.open(row, os.O_RDONLY)), b'old')`,
		"about-to-be-replaced-after-a-pause": `
put(row, b'old'); fd = os.open(row, os.O_RDONLY); time.sleep(2.1)  # as when it waits for a new leader
for _ in range(2):
    writer = os.open(row, os.O_WRONLY | os.O_TRUNC)
    same(send(fd, offset=0), b'old')
    os.write(writer, b'new'); os.close(writer); put(writers[1], b'old'); os.fstat(fd)`,
		"copied-again-after-fstat": `
put(row, b'old'); fd = os.open(row, os.O_RDONLY); same(send(fd, offset=0), b'old')
for writer, new in zip(writers * 2, (b'new', b'two', b'longer', b's')):
    put(writer, new); same(send(fd, os.fstat(fd).st_size, 0), new)`,
		"appended": `
for writer in writers:
    put(writer, b'1'); fd = os.open(row, os.O_RDONLY); same(os.read(fd, 9), b'1')
    put(writer, b'2', '>>'); same(os.read(fd, 9), b'2'); same(os.read(fd, 9), b'')
    put(writer, b'3', '>>'); same(os.read(fd, 9), b'3')
    put(writer, b'4', '>>'); same(os.pread(fd, 9, 1), b'234')`,
		"replaced-at-the-end": `
put(row, b'old'); fd = os.open(row, os.O_RDONLY); same(os.read(fd, 9), b'old')
put(writers[1], b'new value'); same(os.read(fd, 9) + os.read(fd, 9), b'')
time.sleep(0.4); same(os.read(fd, 9), b' value')  # a program that keeps trying follows the file
os.remove(row); same(os.read(fd, 9), b'')`,
		"locked": `
put(row, b'old'); fd = os.open(row, os.O_RDONLY); same(os.read(fd, 1), b'o')
put(writers[1], b'new'); fcntl.flock(fd, fcntl.LOCK_SH); same(os.read(fd, 9), b'ew')
put(writers[1], b'two'); same(os.pread(fd, 2, 1), b'wo')`,
		"peeked-and-unlocked": `
put(row, b'old'); fd = os.open(row, os.O_RDONLY); fcntl.flock(fd, fcntl.LOCK_SH)
same(os.read(fd, 1) + os.pread(fd, 1, 1), b'ol'); fcntl.flock(fd, fcntl.LOCK_UN)
put(writers[1], b'new'); same(os.read(fd, 9), b'ld')`,
		"empty-at-the-open": `
put(row, b''); fd = os.open(row, os.O_RDONLY); put(row, b'new'); same(cat(fd), b'new')`,
		"under-landlock": `
import ctypes, struct
put(row, b'value'); libc, scan = ctypes.CDLL(None), os.path.dirname(row) + '/.dc/scan'
held, read_file = [os.open(path, os.O_RDWR) for path in (row, scan)], 4
assert libc.prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
if (rules := libc.syscall(444, struct.pack('Q', read_file), 8, 0)) >= 0:  # landlock_create_ruleset
    for path in row, scan, os.path.dirname(local):
        assert libc.syscall(445, rules, 1, struct.pack('Qi', read_file, os.open(path, os.O_PATH)), 0) == 0
    assert libc.syscall(446, rules, 0) == 0
same(cat(os.open(row, os.O_RDONLY)), b'value'); assert cat(os.open(scan, os.O_RDONLY)) == cat(held[1]) != b''`,
		"watched": `
import ctypes
libc, close_write = ctypes.CDLL(None), 8
for copies in False, True:
    path = row + str(copies); put(path, b'old'); idle = os.open(path, os.O_RDONLY)
    if copies: same(send(idle, 1), b'o'); put(path, b'unwatched')
    events = libc.inotify_init1(os.O_NONBLOCK)
    subprocess.run([sys.executable, '-Sc', f'import ctypes; ctypes.CDLL(None).inotify_add_watch({events}, '
        f'{path.encode()}, {close_write})'], pass_fds=[events], check=True)
    for value in b'first', b'the second':
        put(path, value); assert os.read(events, 4096); same(cat(os.open(path, os.O_RDONLY)), value)`,
		"shortened-after-fstat": `
put(row, b'a long value'); fd = os.open(row, os.O_RDONLY); size = os.fstat(fd).st_size
put(writers[1], b'short'); same(os.read(fd, size), b'a long value')  # Node's copyFile waits for that many bytes`,
		"generated": `
put(row, b'value'); control = os.path.dirname(row) + '/.dc/'
for flags in os.O_RDWR, os.O_RDWR | os.O_TRUNC:
    fd = os.open(control + 'scan', flags); os.write(fd, b'prefix=generated keys-only\n')
    assert os.fstat(fd).st_size == os.stat(control + 'scan').st_size == 0
    assert b'generated' in cat(fd)
same(cat(os.open(control + 'ctl', os.O_RDONLY)), open(control + 'ctl', 'rb').read())`,
	} {
		t.Run(name, func(t *testing.T) {
			const run = "python3 -S - %s/t/%s %s/t/%[2]s %[4]s/local <<'END'%s%s\nEND"
			expect(t, dir, fmt.Sprintf(run, dir, name, other, t.TempDir(), copyPrelude, script), "")
		})
	}
}
