package rpc

import (
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// gRPC clears each buffer that it takes from its pool, and by default has none between 32 KiB and 1 MiB, where batches of rows and messages are. So there is one
// for each power of two. The pool of its codec can only be set before anything runs.
func init() {
	var sizes []int
	for size := 256; size <= 8<<20; size *= 2 {
		sizes = append(sizes, size)
	}
	experimental.SetDefaultBufferPool(mem.NewTieredBufferPool(sizes...))
}
