package mounter

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	blockBytes = 4096
	groupBytes = 8 * blockBytes * blockBytes
	// minGroupBytes is more than the tables of a block group need. ext4 leaves out a last group that cannot hold them.
	minGroupBytes = 8 * dc.MiB

	// features are named one by one, so that a disk of a new mke2fs mounts on the oldest supported kernel. With
	// meta_bg, growing moves no block.
	features = "none,has_journal,ext_attr,dir_index,filetype,meta_bg,extent,64bit,flex_bg,sparse_super,large_file," +
		"huge_file,dir_nlink,extra_isize,metadata_csum"

	// A journal takes its whole size in the image, and is read when the disk has lost its node.
	minJournalMiB, maxJournalMiB = 4, 64

	checkUncorrected = 4 // from this exit status on, e2fsck has left errors or has not finished
)

// A loop is the loop device of the image. Its methods run e2fsprogs on it.
type loop struct{ image, device *os.File }

func (l *loop) imageBytes() (int64, error) {
	info, err := l.image.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

func (l *loop) format() error {
	size, err := l.imageBytes()
	if err != nil {
		return err
	}
	journal := min(max(size/dc.MiB/64, minJournalMiB), maxJournalMiB)
	err = l.run("mke2fs", "-q", "-F", "-t", "ext4", "-T", "default", "-b", fmt.Sprint(blockBytes), "-I", "256",
		"-i", "8192", "-m", "0", "-O", features, "-J", fmt.Sprint("size=", journal),
		"-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard")
	return errors.Join(err, l.device.Sync())
}

// prepare replays the journal, and checks the whole file system if the kernel has marked it as damaged. If this process
// may not grow a mounted file system, it also does that now.
func (l *loop) prepare() (note string, err error) {
	if note, err = l.check(); err != nil || mayGrowMounted() {
		return note, err
	}
	if short, err := l.isShort(); err != nil || !short {
		return note, err
	}
	if _, err := l.check("-f"); err != nil {
		return "", err
	}
	return note, l.run("resize2fs", "-f") // -f, or it compares the times of two nodes' clocks
}

func (l *loop) check(options ...string) (note string, _ error) {
	err := l.run("e2fsck", append(options, "-p")...)
	switch exit, ok := errors.AsType[*exec.ExitError](err); {
	case !ok || !exit.Exited():
		return "", err
	case exit.ExitCode() < checkUncorrected:
		return "e2fsck has repaired it", nil
	}
	return "", fmt.Errorf("it has damage that is not safe to repair unattended; roll it back, or see "+
		"\"Repair a volume's disk\" in the operations guide (%v)", err)
}

// isShort tells whether the file system could be larger in its image.
func (l *loop) isShort() (bool, error) {
	const superblockAt, blocksLowAt, blocksHighAt = 1024, 0x4, 0x150
	super := make([]byte, 1024)
	if _, err := l.device.ReadAt(super, superblockAt); err != nil {
		return false, err
	}
	field := func(at int) int64 { return int64(binary.LittleEndian.Uint32(super[at:])) }
	has := (field(blocksHighAt)<<32 | field(blocksLowAt)) * blockBytes
	size, err := l.imageBytes()
	if size%groupBytes < minGroupBytes {
		size -= size % groupBytes
	}
	return size-has >= blockBytes, err
}

func mayGrowMounted() bool {
	var have [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &have[0])
	return err == nil && have[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

func (l *loop) run(program string, args ...string) error {
	path, err := FindProgram(program)
	if err != nil {
		return err
	}
	said, err := exec.Command(path, append(args, l.device.Name())...).CombinedOutput()
	if err != nil {
		text := strings.ReplaceAll(string(said), l.device.Name()+":", "")
		return fmt.Errorf("%s: %w: %.200s", program, err, strings.Join(strings.Fields(text), " "))
	}
	return nil
}
