package doctor

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/doctor/doctorpb"
)

// features are what a kernel has. They are probed, since distributions add some to old kernels and turn others off.
// One that this process may not probe counts as present.
type features struct {
	fuseNoFlush, fuseTmpfile, fuseDirectMmap bool
	pidfs, overlay, seccomp                  bool
	landlock                                 int // its version
}

func probeFeatures(release string) features {
	f := features{pidfs: hasPidfs()}
	if minor, flags, err := fuseOffer(); err == nil {
		const noFlushMinor, tmpfileMinor, directMmapFlag = 35, 37, 1 << 36 // of linux/fuse.h
		f.fuseNoFlush = minor >= noFlushMinor
		f.fuseTmpfile, f.fuseDirectMmap = minor >= tmpfileMinor, flags&directMmapFlag != 0
	} else {
		var v dc.Version
		_, _ = fmt.Sscanf(release, "%d.%d", &v[0], &v[1])
		f.fuseNoFlush = !v.Before(dc.Version{5, 16})
		f.fuseTmpfile, f.fuseDirectMmap = !v.Before(dc.Version{6, 1}), !v.Before(dc.Version{6, 6})
	}
	overlay, err := unix.Fsopen("overlay", unix.FSOPEN_CLOEXEC)
	if err == nil {
		_ = unix.Close(overlay)
	}
	f.overlay = err != unix.ENODEV
	f.seccomp = unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, 0, 0, 0) != unix.EINVAL // else EFAULT
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno == 0 {
		f.landlock = int(version)
	}
	return f
}

// gaps has an entry of the form "fault; advice" for each feature that is missing.
func (f features) gaps() (gaps []string) {
	need := func(has bool, feature, effect, advice string) {
		if !has {
			gaps = append(gaps, "the kernel lacks "+feature+", so "+effect+"; "+advice)
		}
	}
	need(f.seccomp, "seccomp filters", "sandboxed tasks cannot start", "install a kernel with CONFIG_SECCOMP_FILTER")
	need(f.overlay, "overlayfs", "images cannot run", "install the module overlay")
	need(f.fuseTmpfile, "O_TMPFILE in FUSE", "that fails in /dc/data, and a crash of the S3 endpoint can leave files",
		"install Linux 6.1 or later")
	need(f.fuseNoFlush, "FOPEN_NOFLUSH in FUSE",
		"tasks cannot use MAP_SHARED in /dc/data, which SQLite in WAL mode and LMDB need",
		"give such tasks a disk, or install Linux 6.6 or later")
	need(f.fuseDirectMmap || !f.fuseNoFlush, "shared mappings of uncached FUSE files",
		"tasks get ENODEV from MAP_SHARED on a read-only descriptor of /dc/data",
		"give such tasks an exclusive volume or a disk, or install Linux 6.6 or later")
	need(f.pidfs, "pidfs", "/dc/proc can confuse two processes that get the same pid within 10 ms",
		"install Linux 6.9 or later")
	const files, tcp, socketFiles = 2, 4, 9 // versions of Landlock
	switch {
	case f.landlock < files:
		need(false, "Landlock", "the S3 endpoint is not kept from the host's files and sockets",
			"install Linux 5.19 or later, with landlock in the boot parameter lsm")
	case f.landlock < tcp:
		need(false, "Landlock for sockets", "the S3 endpoint is not kept from making connections",
			"install Linux 6.7 or later for TCP, or 7.1 for Unix sockets too")
	case f.landlock < socketFiles:
		need(false, "Landlock for Unix sockets", "the S3 endpoint is not kept from those", "install Linux 7.1 or later")
	}
	return gaps
}

// fuseOffer reads the kernel's FUSE_INIT for a filesystem that is never mounted. It needs root.
func fuseOffer() (minor uint32, flags uint64, _ error) {
	config, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, 0, err
	}
	defer unix.Close(config)
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, 0, err
	}
	defer unix.Close(device)
	set := func(key, value string) error { return unix.FsconfigSetString(config, key, value) }
	err = cmp.Or(set("fd", strconv.Itoa(device)), set("rootmode", "40000"), set("user_id", "0"), set("group_id", "0"),
		unix.FsconfigCreate(config))
	if err != nil {
		return 0, 0, err
	}
	request := make([]byte, 64*dc.KiB)
	if _, err := unix.Read(device, request); err != nil {
		return 0, 0, err
	}
	var init struct {
		Header                                 [40]byte
		Major, Minor, ReadAhead, Flags, Flags2 uint32 // old kernels leave the last at zero
	}
	_, err = binary.Decode(request, binary.NativeEndian, &init)
	return init.Minor, uint64(init.Flags2)<<32 | uint64(init.Flags), err
}

func hasPidfs() bool {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return err != unix.ENOSYS
	}
	defer unix.Close(fd)
	var fs unix.Statfs_t
	return unix.Fstatfs(fd, &fs) != nil || fs.Type == unix.PID_FS_MAGIC
}

// judgeFeatures has findings only for what nodes lack.
func judgeFeatures(nodes []*doctorpb.Facts) []Finding {
	var kernels, images, devices merger
	for _, facts := range nodes {
		for _, gap := range facts.TrialGaps {
			images.add(facts.Node, warningOf("trials", gap))
		}
		for _, gap := range facts.KernelGaps {
			kernels.add(facts.Node, warningOf("features", gap))
		}
		for _, gap := range facts.DeviceGaps {
			devices.add(facts.Node, warningOf("devices", gap))
		}
		if facts.NoImages != "" {
			images.add(facts.Node, warningOf("images", "images cannot run, because "+facts.NoImages))
		}
		if facts.NoBuilds != "" {
			images.add(facts.Node, warningOf("builds", "images cannot be built, because "+facts.NoBuilds))
		}
	}
	return slices.Concat(kernels.findings, images.findings, devices.findings)
}
