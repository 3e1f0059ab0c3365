// Package host has the ways in which datafs calls its own mount. Package sim replaces them.
package host

import (
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/longlink"
	"missingos/fs/internal/selfcall"
)

// Open opens a file of the daemon's own mount.
var Open = selfcall.Call.Open

// Link gives what does the I/O for the long entries of a connection.
var Link = func(link *longlink.Link, _ longlink.Device) kernelcache.Link { return link }
