// Command mkimage writes an OCI layout for tests. Package images describes it.
package main

import (
	"os"

	"missingos/tests/internal/images"
)

func main() { os.Exit(images.Main(os.Args[1:])) }
