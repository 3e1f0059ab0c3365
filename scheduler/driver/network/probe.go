package network

import (
	"os"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// Probe builds a private network with a gateway for no task, and tells why that fails. It needs root.
func Probe() error {
	var task *os.File
	err := onThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			task, err = os.Open(threadNamespace)
		}
		return err
	})
	if err != nil {
		return err
	}
	defer task.Close()
	g, err := build(task, &jobspec.Spec{Egress: true}, nil)
	if err == nil {
		g.close()
	}
	return err
}
