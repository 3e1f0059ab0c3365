// Package host has the way in which datafs calls its own mount. Package sim replaces it.
package host

import "missingos/fs/internal/selfcall"

// Open opens a file of the daemon's own mount.
var Open = selfcall.Call.Open
