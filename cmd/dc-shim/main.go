// Command dc-shim owns one task of a job (package shim), or keeps the node's mount (package keeper). dcd starts it.
package main

import (
	"os"

	"missingos/fs/keeper"
)

func main() { os.Exit(keeper.ShimMain()) }
