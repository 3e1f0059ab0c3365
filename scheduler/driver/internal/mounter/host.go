package mounter

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// LoopControl is the device that gives out loop devices.
const LoopControl = "/dev/loop-control"

// Lack tells why root cannot have disks on this machine, as "fault; advice". It is empty if root can.
func Lack() string {
	for _, name := range []string{"mke2fs", "e2fsck", "resize2fs", "tune2fs"} {
		if _, err := FindProgram(name); err != nil {
			return name + " is missing; install e2fsprogs"
		}
	}
	control, err := os.OpenFile(LoopControl, os.O_RDWR, 0)
	if err != nil {
		return "there are no loop devices; run modprobe loop"
	}
	_ = control.Close()
	return ""
}

// FindProgram finds one of e2fsprogs, also where a daemon with a short PATH would not.
func FindProgram(name string) (string, error) {
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} {
		if path, err := exec.LookPath(dir + name); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is missing: install e2fsprogs", name)
}

// AttachLoop opens a new loop device on a file. The device goes away with its last use.
func AttachLoop(file *os.File, mode int, flags uint32) (device *os.File, err error) {
	control, err := os.OpenFile(LoopControl, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := &unix.LoopConfig{Fd: uint32(file.Fd()), Info: unix.LoopInfo64{Flags: flags | unix.LO_FLAGS_AUTOCLEAR}}
	for range 1000 { // somebody else may take the free one first
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		if device, err = os.OpenFile("/dev/loop"+strconv.Itoa(number), mode, 0); err == nil {
			if err = unix.IoctlLoopConfigure(int(device.Fd()), config); err == nil {
				return device, nil
			}
			device.Close()
		}
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) {
			return nil, err
		}
		time.Sleep(time.Millisecond)
	}
	return nil, unix.EBUSY
}
