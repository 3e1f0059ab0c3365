package mounter

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	blockBytes = 4096
	groupBytes = 8 * blockBytes * blockBytes // of the largest block group

	// features are named one by one, so that a disk of a new mke2fs mounts on the oldest supported kernel. With
	// meta_bg, growing moves no block.
	features = "none,has_journal,ext_attr,dir_index,filetype,meta_bg,extent,64bit,flex_bg,sparse_super,large_file," +
		"huge_file,dir_nlink,extra_isize,metadata_csum"

	// These are bits of e2fsck's exit status. One that has failed can also set checkUncorrected for an intact disk.
	checkUncorrected, checkFailed = 4, 8

	seeGuide = `see "Repair a volume's disk" in the operations guide`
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
	err = l.run("mke2fs", "-q", "-F", "-t", "ext4", "-T", "default", "-b", fmt.Sprint(blockBytes), "-I", "256",
		"-i", "8192", "-m", "0", "-O", features, "-J", fmt.Sprint("size=", journalMiBFor(size)),
		"-g", fmt.Sprint(groupBytesFor(size)/blockBytes), "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard")
	return errors.Join(err, l.device.Sync())
}

// prepare replays the journal, and checks the whole file system if the kernel has marked it as damaged. If this process
// may not grow a mounted file system, or that needs a larger journal, it also grows it now.
func (l *loop) prepare() (note string, err error) {
	if note, err = l.check(); err != nil {
		return "", err
	}
	s, err := l.shape()
	if err != nil {
		return "", err
	}
	if s.isShort() && (s.needsJournal() || !mayGrowMounted()) {
		if _, err := l.check("-f"); err != nil {
			return "", err
		}
		if err := l.run("resize2fs", "-f"); err != nil { // -f, or it compares the times of two nodes' clocks
			return "", err
		}
	}
	if s.needsJournal() {
		err = l.replaceJournal(s)
	}
	return note, err
}

func (l *loop) check(options ...string) (note string, _ error) {
	err := l.run("e2fsck", append(options, "-p")...)
	switch exit, ok := errors.AsType[*exec.ExitError](err); {
	case !ok || !exit.Exited():
		return "", err
	case exit.ExitCode() < checkUncorrected:
		return "e2fsck has repaired it", nil
	case exit.ExitCode() >= checkFailed:
		if _, unreadable := l.shape(); unreadable == nil {
			return "", fmt.Errorf("this node could not check it, and it may be intact; %s (%v)", seeGuide, err)
		}
	}
	return "", fmt.Errorf("it has damage that is not safe to repair unattended; roll it back, or %s (%v)", seeGuide, err)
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
