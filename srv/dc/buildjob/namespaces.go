package buildjob

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
)

// Namespaces give dc-build the right to mount, with all ids of the task.
func Namespaces() (*syscall.SysProcAttr, error) {
	uids, uidErr := ownIDs("uid_map")
	gids, gidErr := ownIDs("gid_map")
	return &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID,
		UidMappings: uids, GidMappings: gids, GidMappingsEnableSetgroups: true,
		Setsid: true, // the hang-up of a session must not end it before it has cleaned up
	}, errors.Join(uidErr, gidErr)
}

// ownIDs maps each id of this user namespace to itself.
func ownIDs(file string) (ids []syscall.SysProcIDMap, _ error) {
	text, err := os.ReadFile("/proc/self/" + file)
	for line := range strings.Lines(string(text)) {
		var first, outside, size int
		if _, err := fmt.Sscan(line, &first, &outside, &size); err != nil {
			return nil, err
		}
		ids = append(ids, syscall.SysProcIDMap{ContainerID: first, HostID: first, Size: size})
	}
	return ids, err
}
