package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// kernelCopies tell how many bytes from an offset a call delivers that ends at the kernel's size. scratch is a new
// name on the descriptor's mount.
var kernelCopies = map[string]func(t *testing.T, fd int, from int64, scratch string) (int, error){
	"splice": func(t *testing.T, fd int, from int64, _ string) (int, error) { return spliced(t, fd, from) },
	"sendfile": func(t *testing.T, fd int, from int64, _ string) (int, error) {
		return unix.Sendfile(open(t, "/dev/null", unix.O_WRONLY, 0), fd, &from, 9000)
	},
	"copy_file_range": func(t *testing.T, fd int, from int64, scratch string) (int, error) {
		return unix.CopyFileRange(fd, &from, open(t, scratch, unix.O_WRONLY|unix.O_CREAT, 0o644), nil, 9000, 0)
	},
}

func spliced(t *testing.T, fd int, from int64) (int, error) {
	var pipe [2]int
	check(t, unix.Pipe2(pipe[:], unix.O_CLOEXEC))
	n, err := unix.Splice(fd, &from, pipe[1], nil, 9000, 0)
	return int(n), errors.Join(err, unix.Close(pipe[0]), unix.Close(pipe[1]))
}

func appendBytes(t *testing.T, path string, writes int) {
	t.Helper()
	fd := openOnce(t, path, unix.O_WRONLY|unix.O_APPEND)
	for range writes {
		check(t, pwrite(fd, "b", 0))
	}
	check(t, unix.Close(fd))
}

// awaitByte waits until splice delivers the byte at an offset. Before that it makes no request.
func awaitByte(t *testing.T, fd int, at int64) {
	t.Helper()
	eventually(t, func() error {
		if got, err := spliced(t, fd, at); got != 1 {
			return errors.Join(err, fmt.Errorf("splice delivers %d bytes from offset %d, want 1", got, at))
		}
		return nil
	})
}

func TestKernelCopiesSeeWhatWasAppendedSinceTheOpen(t *testing.T) {
	n := newSharingNode(t)
	for call, deliver := range kernelCopies {
		for _, size := range []int{0, 300} {
			n.eachPair(t, true, fmt.Sprint(call, " of ", size), func(t *testing.T, a, b string) {
				check(t, makeEmpty(b+".log"))
				appendBytes(t, b+".log", size)
				fd := open(t, a+".log", unix.O_RDONLY, 0)
				appendBytes(t, b+".log", 20)
				appendBytes(t, b+".log", 1)
				if got, err := deliver(t, fd, 0, a+".copy"); got != size+21 || err != nil {
					t.Errorf("got %d bytes, %v; want %d", got, err, size+21)
				}
			})
		}
	}
}

func TestSpliceSeesAnUnpublishedWriteOfItsNode(t *testing.T) {
	newSharingNode(t).eachPair(t, false, "f", func(t *testing.T, a, b string) {
		fd := open(t, a, unix.O_RDWR, 0)
		check(t, pwrite(open(t, b, unix.O_WRONLY, 0), "new", 100_000))
		if got, err := spliced(t, fd, 100_000); got != 3 {
			t.Errorf("got %d bytes, %v; want 3", got, err)
		}
	})
}

func TestSpliceCatchesUpWithABurstOfAppends(t *testing.T) {
	newSharingNode(t).eachPair(t, true, "f", func(t *testing.T, a, b string) {
		check(t, unix.Truncate(a, 0))
		fd := open(t, a, unix.O_RDONLY, 0)
		for range 30 {
			appendBytes(t, b, 1)
		}
		awaitByte(t, fd, 29)
	})
}

func TestSpliceSeesWhatWasAppendedWhileTheDaemonWasAway(t *testing.T) {
	needCachedHandles(t)
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		write(t, n.other+"/f", "")
		fds := []int{open(t, n.data+"/f", unix.O_RDONLY, 0), open(t, n.runTask(t).data+"/f", unix.O_RDONLY, 0)}
		end(t, func() { appendBytes(t, n.other+"/f", 1) })
		for _, fd := range fds {
			readAll(fd) // after a crash, only a request tells the daemon of the descriptor
			awaitByte(t, fd, 0)
		}
	})
}

func TestReadersOfAnUnchangedFileClaimNothing(t *testing.T) {
	var claims atomic.Int64
	count := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if q, ok := request.(*dcpb.DataClaimRequest); ok && file.Claim(q.Modes) == file.ClaimCache {
			claims.Add(1)
		}
		return deliver(ctx)
	}
	c := datatest.New(t, 3, datatest.LongLeases(), datatest.Through(count))
	reader, writer := mount(t, c, 1), mount(t, c, 2)
	write(t, writer+"/f", "text")
	readAll(open(t, reader+"/f", unix.O_RDONLY, 0))
	time.Sleep(time.Second) // two rounds of the background work on open files
	if got := claims.Load(); got != 0 {
		t.Errorf("%d claims, want none", got)
	}
}

func TestAnIdleReaderLeavesAnotherNodeItsDelegation(t *testing.T) {
	c := datatest.New(t, 3, datatest.LongLeases())
	reader, writer := mount(t, c, 1)+"/tree", mount(t, c, 2)+"/tree"
	check(t, errors.Join(unix.Mkdir(writer, 0o755), ctl(writer, "writeback on"), makeEmpty(writer+"/f")))
	open(t, reader+"/f", unix.O_RDONLY, 0)
	eventually(t, func() error {
		before := c.Files(2).Stats()
		appendBytes(t, writer+"/f", 1)
		time.Sleep(time.Second) // two rounds of the background work on open files
		if after := c.Files(2).Stats(); after.Changes == before.Changes || after.Recalls != before.Recalls {
			return fmt.Errorf("an append has led from %+v to %+v", before, after)
		}
		return nil
	})
}
