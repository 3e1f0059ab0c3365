// Package startgc postpones the first garbage collection until the heap has 16 MiB, unless GOGC is set. Otherwise the
// initializers of dcctl's libraries cause several collections, which take a quarter of a short command's time.
//
// It must import only these few packages, so that Go initializes it before those libraries.
package startgc

import (
	"os"
	"runtime"
	"runtime/debug"
)

// startPercent also scales the smallest heap that the runtime collects, which is 4 MiB at 100.
const startPercent = 400

func init() {
	if os.Getenv("GOGC") == "" {
		runtime.AddCleanup(new(*int), restore, debug.SetGCPercent(startPercent))
	}
}

// restore runs after the first collection. It keeps a setting that the command has made since the start.
func restore(usual int) {
	if chosen := debug.SetGCPercent(usual); chosen != startPercent {
		debug.SetGCPercent(chosen)
	}
}
