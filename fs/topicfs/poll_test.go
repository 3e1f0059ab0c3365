package topicfs_test

import (
	"fmt"
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/fs/topicfs"
	"missingos/srv/topic/topictest"
	"missingos/tests/need"
)

// pollPrelude runs in a new topic with the group g. No step waits for long unless the test fails.
const pollPrelude = `
import os, select, threading, time
def publish(text):
    with open('log', 'a') as log: log.write(text)
def ready(fd, seconds=30): return bool(select.select([fd], [], [], seconds)[0])
def idle(fd): return not ready(fd, 0.1)
def lag(): return int(open('groups/g/lag').read())
def until(holds):
    end = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)
def again(fd):
    try: os.read(fd, 99)
    except BlockingIOError: return True
`

func pollShell(t *testing.T) *restarttest.Shell {
	need.Program(t, "python3")
	w := topictest.New(t)
	return restarttest.NewShell(t, "topics", func() synth.Dir { return topicfs.New(w.Client(1)) })
}

func inPython(topic, script string) string {
	return fmt.Sprintf("(mkdir -p %s/groups/g; cd %[1]s; python3 -S - <<'END'%s%s\nEND\n)", topic, pollPrelude, script)
}

func TestPollTellsWhetherAReadWouldWait(t *testing.T) {
	s := pollShell(t)
	s.Want(inPython("streams", `
for name in 'groups/g/next', 'groups/g/take', 'tail':
    fd = os.open(name, os.O_RDONLY)
    assert not ready(fd, 0) and idle(fd), name
    threading.Timer(0.05, publish, ['one\n']).start()
    got = b''
    while not got.endswith(b'one\n'):
        assert ready(fd) and ready(fd, 0), name
        got += os.read(fd, 1)
    assert idle(fd), name
    os.set_blocking(fd, False); assert again(fd), name
    os.close(fd)`), "")
	s.Want(inPython("edges", `
fd, loop = os.open('tail', os.O_RDONLY | os.O_NONBLOCK), select.epoll()
loop.register(fd, select.EPOLLIN | select.EPOLLET)
for line in 'one\n', 'two\n':
    assert not loop.poll(0.1)
    publish(line); assert loop.poll(30) and os.read(fd, 99) == line.encode()`), "")
	s.Want(inPython("question", `
loop = select.epoll()
publish('one\ntwo\nthree\n'); fd = os.open('.dc/fetch', os.O_RDWR)
for piece in b'from', b'=1', b' limit=1\n':  # a poll in between does not end the request
    ready(fd, 0.1); os.write(fd, piece)
assert ready(fd); answer = os.read(fd, 999)
assert b'two' in answer and b'three' not in answer, answer
os.write(fd, b'from=3 follow\n'); assert idle(fd)
publish('four\n'); assert ready(fd) and b'four' in os.read(fd, 999) and idle(fd)
loop.register(fd, select.EPOLLIN); assert not loop.poll(0.1)
os.lseek(fd, -1, os.SEEK_CUR); assert ready(fd, 0)`), "")
}

func TestOnlyAPollThatWaitsForTheNextMessageAcknowledges(t *testing.T) {
	s := pollShell(t)
	s.Want(inPython("looks", `
publish('one\ntwo\n'); fd = os.open('groups/g/next', os.O_RDONLY)
assert os.read(fd, 99) == b'one\n'
assert ready(fd) and ready(fd, 0) and lag() == 2
assert os.read(fd, 99) == b'two\n' and not ready(fd, 0) and lag() == 1
assert idle(fd); until(lambda: lag() == 0)`), "")
	s.Want(inPython("spins", `
publish('one\n'); fd = os.open('groups/g/next', os.O_RDONLY)
assert os.read(fd, 99) == b'one\n'
until(lambda: not ready(fd, 0) and lag() == 0)`), "")
	s.Want(inPython("unread", `
publish('one\n'); fd = os.open('groups/g/next', os.O_RDONLY)
assert ready(fd); os.close(fd)
assert '"deliveries":1' in open('groups/g/take.json').readline()`), "")
	s.Want(inPython("runtimes", `
for number, flags in enumerate((os.O_RDONLY, os.O_NONBLOCK), 1):  # as Go opens a file
    fd, loop = os.open('groups/g/next', flags), select.epoll()
    os.set_blocking(fd, False)
    loop.register(fd, select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET)
    threading.Timer(0.2, publish, ['one\n']).start()
    assert loop.poll(30) and os.read(fd, 99) == b'one\n'
    loop.poll(0.1); loop.poll(0.1); assert lag() == number`), "")
}

func TestAPollOutlivesTheDaemon(t *testing.T) {
	s := pollShell(t)
	const sleeps = `
fd, loop = os.open('tail', os.O_RDONLY), select.epoll()
loop.register(fd, select.EPOLLIN); open(os.environ['FLAG'], 'w')
assert loop.poll(30)
try: print(os.read(fd, 99).decode().strip())
except OSError as e: print(e.strerror)`
	start := func(topic string) {
		s.Want("export FLAG=$TMP/"+topic+"; "+inPython(topic, sleeps)+` >$TMP/out 2>&1 & await '[ -e $FLAG ]'`, "")
	}
	start("planned")
	s.Restart()
	s.Want(`echo one >> planned/log; wait; cat $TMP/out`, "one")
	s.Want("export FLAG=$TMP/works; "+inPython("works", `
publish('one\n'); fd, loop = os.open('groups/g/next', os.O_NONBLOCK), select.epoll()
loop.register(fd, select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET)
assert loop.poll(30) and os.read(fd, 99) == b'one\n'; open(os.environ['FLAG'], 'w')
while os.path.exists(os.environ['FLAG']): loop.poll(0.02)
loop.poll(0.1); loop.poll(0.1); print(lag())`)+` >$TMP/out 2>&1 & await '[ -e $FLAG ]'`, "")
	s.Restart()
	s.Want(`rm $FLAG; wait; cat $TMP/out`, "1")
	start("crash")
	s.Crash()
	s.Want(`wait; cat $TMP/out`, "Stale file handle")
}

// After a recent poll, a restart leaves the last opens to the next daemon.
func TestOpensThatArePolledGoOnOverARestart(t *testing.T) {
	s := pollShell(t)
	s.Want("export FLAG=$TMP/flag; "+inPython("opens", `
sent, held = 0, os.open('.dc/ctl', os.O_RDWR)
while not os.path.exists(os.environ['FLAG']):
    for _ in range(9): os.close(os.open('.dc/ctl', os.O_RDONLY))  # each is repeated for another inode
    fd = os.open('log', os.O_WRONLY | os.O_APPEND)
    assert select.select([], [fd], [])[1]
    sent += os.write(fd, b'x\n'); os.close(fd)
assert os.stat('log').st_size == sent`)+` >$TMP/out 2>&1 & await '[ -s opens/log ]'`, "")
	s.Restart()
	s.Restart()
	s.Want(`touch $FLAG; wait; cat $TMP/out`, "")
}
