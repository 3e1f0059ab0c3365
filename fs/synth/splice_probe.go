package synth

import (
	"cmp"
	"encoding/binary"
	"strconv"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// splicesDirectly tells whether splice(2) is like read(2) for a file with direct I/O. It is before Linux 6.5, and again
// in recent kernels, including the updates of 6.12, so the version does not tell. In doubt it is true, which only costs
// a look at some callers.
var splicesDirectly = sync.OnceValue(func() bool {
	if !caller.KernelFrom(6, 5) {
		return true
	}
	direct, err := probeSplice()
	return direct || err != nil
})

// probeSplice splices from an empty file with direct I/O, which is the root of a filesystem that is attached nowhere.
// A kernel that would use its pages sends no READ. It needs root.
func probeSplice() (direct bool, _ error) {
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(device)
	mount, err := mountProbe(device)
	if err != nil {
		return false, err
	}
	read := make(chan bool)
	go func() { read <- serveProbe(device) }()
	err = spliceFrom(mount)
	_ = unix.Close(mount) // which ends the connection
	return <-read, err
}

func mountProbe(device int) (int, error) {
	config, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(config)
	set := func(key, value string) error { return unix.FsconfigSetString(config, key, value) }
	err = cmp.Or(set("fd", strconv.Itoa(device)), set("rootmode", strconv.FormatUint(unix.S_IFREG, 8)),
		set("user_id", "0"), set("group_id", "0"), unix.FsconfigSetFlag(config, "allow_other"),
		unix.FsconfigCreate(config))
	if err != nil {
		return 0, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
}

func spliceFrom(mount int) error {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	file, err := unix.Open("/proc/self/fd/"+strconv.Itoa(mount), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(file)
	_, err = unix.Splice(file, nil, pipe[1], nil, 1, 0)
	return err
}

// serveProbe answers until the connection ends, and tells whether there was a READ.
func serveProbe(device int) (read bool) {
	const opOpen, opRead, opInit = 14, 15, 26 // of linux/fuse.h
	buf := make([]byte, 64*dc.KiB)
	for {
		n, err := unix.Read(device, buf)
		if err == unix.EINTR || err == unix.ENOENT {
			continue
		} else if err != nil {
			return read
		}
		var in fuse.InHeader
		_, _ = binary.Decode(buf[:n], binary.NativeEndian, &in) // every request begins with one
		out, answer := fuse.OutHeader{Unique: in.Unique}, []byte(nil)
		switch in.Opcode {
		case opInit:
			answer, _ = binary.Append(nil, binary.NativeEndian, [6]uint32{7, 31})
		case opOpen: // a child that is being forked may close the file too, and must not wait for this loop
			answer, _ = binary.Append(nil, binary.NativeEndian,
				fuse.OpenOut{OpenFlags: fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH})
		case opRead:
			read = true
		default:
			out.Status = -int32(unix.ENOSYS)
		}
		out.Length = uint32(binary.Size(out) + len(answer))
		header, _ := binary.Append(nil, binary.NativeEndian, out)
		_, _ = unix.Write(device, append(header, answer...)) // some requests take no answer
	}
}
