package files

import (
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// newStream has a pipe open as f1. It is closed only after the server has ended.
func newStream(t *testing.T, sshfs bool) (c *rawClient, source *os.File) {
	var fds [2]int
	check(t, unix.Pipe2(fds[:], unix.O_CLOEXEC))
	source = os.NewFile(uintptr(fds[1]), "source")
	t.Cleanup(func() { source.Close() })
	return newRawClient(t, map[string]*file{"f1": {fd: fds[0], mayBlock: true, sshfs: sshfs}}), source
}

func read(id uint32, offset uint64, length uint32) packet {
	return newPacket(typeRead, id).string("f1").uint64(offset).uint32(length)
}

func data(id uint32, text string) packet { return newPacket(typeData, id).string(text) }

func emit(t *testing.T, source *os.File, text string) {
	_, err := source.WriteString(text)
	check(t, err)
}

func TestBlockedReadHoldsUpNeitherOtherFilesNorTheEnd(t *testing.T) {
	c, _ := newStream(t, false)
	c.send(read(1, 0, 4), closing(2), newPacket(typeRmdir, 3).string("missing"))
	c.want(status(3, unix.ENOENT))
}

func TestReadsBehindAShortOneWaitForTheGap(t *testing.T) {
	c, source := newStream(t, false)
	c.send(read(1, 0, 4), read(2, 4, 4), read(3, 8, 4))
	emit(t, source, "a")
	c.want(data(1, "a"))
	emit(t, source, "bcdef")
	c.send(read(4, 1, 3))
	c.want(data(4, "bcd"), data(2, "ef"))
	check(t, source.Close())
	c.send(read(5, 6, 2))
	c.want(status(5, io.EOF), status(3, io.EOF))
	c.send(read(6, 0, 4), closing(7))
	c.want(status(6, errOutOfOrder), status(7, nil))
}

func TestCloseFailsReadsThatWaitForAGap(t *testing.T) {
	c, source := newStream(t, false)
	emit(t, source, "a")
	c.send(read(1, 0, 4), read(2, 4, 4), closing(3))
	c.want(data(1, "a"), status(2, errOutOfOrder), status(3, nil))
}

func TestSSHFSGetsEachLineAtOnce(t *testing.T) {
	c, source := newStream(t, true)
	for i, line := range []string{"a\n", "b\n"} {
		c.send(read(1, uint64(2*i), 4), read(2, uint64(2*i+4), 4))
		emit(t, source, line)
		c.want(data(1, line), status(2, errOutOfOrder))
	}
	c.send(closing(3))
	c.want(status(3, nil))
}
