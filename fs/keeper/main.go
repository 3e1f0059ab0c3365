package keeper

import (
	"os"

	"missingos/scheduler/driver/shim"
)

// ShimMain is dc-shim: a keeper if its last argument says so, and otherwise [shim.Main].
func ShimMain() int {
	if os.Args[len(os.Args)-1] == argument {
		return keep()
	}
	return shim.Main()
}
