package keeper

import (
	"os"

	"missingos/fs/internal/notifier"
	"missingos/fs/internal/selfcall"
	"missingos/scheduler/driver/shim"
)

// ShimMain is dc-shim. Its last argument can make it one of the mount's helpers; otherwise it is [shim.Main].
func ShimMain() int {
	switch os.Args[len(os.Args)-1] {
	case argument:
		return keep()
	case selfcall.Argument:
		return selfcall.Main()
	case notifier.Argument:
		return notifier.Main()
	}
	return shim.Main()
}
