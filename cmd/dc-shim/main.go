// Command dc-shim owns one task of a job; see package shim. dcd starts it.
package main

import (
	"os"

	"missingos/scheduler/driver/shim"
)

func main() { os.Exit(shim.Main()) }
