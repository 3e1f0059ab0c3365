package fusecheck

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// Timeout returns an error if the kernel ends a FUSE connection that leaves one request unanswered for some time.
// Requests of this tree wait by design, as for a lock or a message.
func Timeout() error { return checkTimeout(os.DirFS("/proc/sys/fs/fuse")) }

func checkTimeout(settings fs.FS) error {
	for _, name := range []string{"default_request_timeout", "max_request_timeout"} {
		text, _ := fs.ReadFile(settings, name) // older kernels have neither
		if seconds := strings.TrimSpace(string(text)); seconds != "" && seconds != "0" {
			return fmt.Errorf("the kernel ends the mount when a flock or a read of a topic waits for %s s; "+
				"set fs.fuse.%s=0 with sysctl and in /etc/sysctl.d, and restart the daemon", seconds, name)
		}
	}
	return nil
}
