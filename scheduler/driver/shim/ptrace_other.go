//go:build !amd64

package shim

import "errors"

// Here a process is held before a fatal signal, but not before it exits.
const canRepeatSyscall = false

func repeatSyscall(int) error { return errors.ErrUnsupported }
