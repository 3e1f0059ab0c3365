//go:build !amd64

package host

// These system calls do not exist on arm64. No call has a negative number.
const (
	sysPoll = -1 - iota
	sysSelect
	sysEpollWait
	sysPause
)
