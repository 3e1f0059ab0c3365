package shell

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// maxTrailingBytes bounds what is read from a terminal after its command has exited, since a background child may write
// for ever. It is more than the kernel buffers.
const maxTrailingBytes = 1 << 20

// A terminal is a pseudoterminal. The server keeps the slave open, so that output does not end when a command closes
// its descriptors and opens /dev/tty later.
type terminal struct{ master, slave *os.File }

// A windowSize is in characters and in pixels.
type windowSize struct{ Columns, Rows, Width, Height uint32 }

func openTerminal(size windowSize, modes []byte) (*terminal, error) {
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	t := &terminal{master: master}
	if err := cmp.Or(t.control(t.openSlave), t.setModes(modes), t.resize(size)); err != nil {
		t.close()
		return nil, err
	}
	return t, nil
}

// control lends the master's descriptor. os.File.Fd would make it blocking, and Close could not end a read.
func (t *terminal) control(use func(master int) error) error {
	raw, err := t.master.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = use(int(fd)) })
	return cmp.Or(closed, err)
}

func (t *terminal) openSlave(master int) error {
	number, err := unix.IoctlGetUint32(master, unix.TIOCGPTN)
	if err := cmp.Or(err, unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0)); err != nil {
		return err
	}
	t.slave, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	return err
}

func (t *terminal) setModes(modes []byte) error {
	return t.control(func(master int) error {
		settings, err := unix.IoctlGetTermios(master, unix.TCGETS)
		if err != nil {
			return err
		}
		applyModes(settings, modes)
		return unix.IoctlSetTermios(master, unix.TCSETS, settings)
	})
}

func (t *terminal) resize(to windowSize) error {
	return t.control(func(master int) error {
		return unix.IoctlSetWinsize(master, unix.TIOCSWINSZ, &unix.Winsize{
			Row: uint16(to.Rows), Col: uint16(to.Columns), Xpixel: uint16(to.Width), Ypixel: uint16(to.Height),
		})
	})
}

// copyOutput returns when the terminal is closed, or when it has copied all that was written before endOutput.
func (t *terminal) copyOutput(to io.Writer) {
	if _, err := io.Copy(to, t.master); errors.Is(err, os.ErrDeadlineExceeded) {
		_, _ = io.CopyN(to, pendingOutput{t}, maxTrailingBytes)
	}
}

func (t *terminal) endOutput() { _ = t.master.SetReadDeadline(time.Now()) }

// pendingOutput reads a terminal without waiting. Linux empties its queues before it fails with EAGAIN.
type pendingOutput struct{ *terminal }

func (o pendingOutput) Read(p []byte) (n int, err error) {
	err = o.control(func(master int) (err error) { n, err = unix.Read(master, p); return err })
	if n <= 0 {
		return 0, cmp.Or(err, io.EOF)
	}
	return n, nil
}

// close makes the kernel send SIGHUP to the command.
func (t *terminal) close() { closeFiles(t.master, t.slave) }
