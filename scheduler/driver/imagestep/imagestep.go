// Package imagestep is the protocol by which srun has the shim of its task run a command in an image
// (docs/design/slurm.md#steps-in-images). It is no interface for other programs.
//
// The client sends a [Request] and gets an [Image]. It may then send a [Run], after that any number of [Signal], and
// gets an [Exit]. Closing the connection kills all processes in the image. The shim asks its daemon with the same
// Request and Image.
package imagestep

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Socket is where the sandbox of a task of sbatch has its shim. It is of the type SOCK_SEQPACKET.
const Socket = "/run/dc/images"

// MaxMounts bounds Run.Mounts.
const MaxMounts = 128

const (
	maxMessageBytes = 1 << 20
	maxFiles        = 1 + 3 + MaxMounts
)

// A Request names an image.
type Request struct {
	Image string // a path below /dc/data, or a reference with a digest
}

// An Image says that the image is unpacked, and has its settings.
type Image struct {
	Error           string
	Env, Entrypoint []string
	Dir             string
	DeviceEnv       []string // the variables of the task's devices
	LibraryDir      string   // has links to their libraries, if they have any
}

// A Run comes with the command's three streams, and then the source of each mount that is no tmpfs. The client opens
// the sources, so they are what its user can reach in the task.
type Run struct {
	Command, Env []string
	Mounts       []Mount
	ReadOnly     bool
}

// A Mount goes to a path in the image.
type Mount struct {
	Target          string
	ReadOnly, Tmpfs bool
	Cover           bool // it takes the place of a symbolic link at Target, and does not follow it
}

// A Signal is for the command.
type Signal struct{ Number int }

// An Exit comes when the command has ended, and nothing is left of its mounts and files.
type Exit struct {
	Error string
	Code  int
}

// Send passes a message in a file in memory, since an environment can exceed what a packet holds.
func Send(to syscall.Conn, message any, files ...*os.File) error {
	text, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if len(text) > maxMessageBytes {
		return fmt.Errorf("the command and its variables exceed %d KiB", maxMessageBytes>>10)
	}
	fd, err := unix.MemfdCreate("dc", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	body := os.NewFile(uintptr(fd), "message")
	defer body.Close()
	if _, err := body.Write(text); err != nil {
		return err
	}
	fds := []int{fd}
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	raw, err := to.SyscallConn()
	if err != nil {
		return err
	}
	waited := raw.Write(func(socket uintptr) bool {
		err = unix.Sendmsg(int(socket), []byte{0}, unix.UnixRights(fds...), nil, unix.MSG_NOSIGNAL)
		return err != unix.EAGAIN
	})
	return errors.Join(waited, err)
}

// Receive blocks for a message. The caller closes the descriptors. The error is io.EOF if the other side has gone.
func Receive(from syscall.Conn, message any) (fds []int, err error) {
	raw, err := from.SyscallConn()
	if err != nil {
		return nil, err
	}
	size, control := 0, make([]byte, unix.CmsgSpace(maxFiles*4))
	waited := raw.Read(func(socket uintptr) bool {
		for err = unix.ECONNRESET; err == unix.ECONNRESET; { // which comes before what the other side had sent
			_, size, _, _, err = unix.Recvmsg(int(socket), []byte{0}, control, unix.MSG_CMSG_CLOEXEC)
		}
		return err != unix.EAGAIN
	})
	if err := errors.Join(waited, err); err != nil {
		return nil, err
	}
	if all, _ := unix.ParseSocketControlMessage(control[:size]); len(all) > 0 {
		fds, _ = unix.ParseUnixRights(&all[0])
	}
	if len(fds) == 0 {
		return nil, io.EOF
	}
	err = decode(fds[0], message)
	if _ = unix.Close(fds[0]); err == nil {
		return fds[1:], nil
	}
	for _, fd := range fds[1:] {
		_ = unix.Close(fd)
	}
	return nil, err
}

func decode(fd int, message any) error {
	var st unix.Stat_t
	_, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0) // reading any other file could block
	if err != nil || unix.Fstat(fd, &st) != nil || st.Size > maxMessageBytes {
		return errors.New("the message is no small file in memory")
	}
	text := make([]byte, st.Size)
	if _, err := unix.Pread(fd, text, 0); err != nil {
		return err
	}
	return json.Unmarshal(text, message)
}
