package libraries

import (
	"io"
	"log"
	"testing"
	"testing/synctest"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// From linux/fuse.h.
const (
	opForget    = 2
	opRead      = 15
	opInit      = 26
	opInterrupt = 36
)

const (
	headerBytes = int(unsafe.Sizeof(fuse.OutHeader{}))
	slowFile    = 3 // a read of this node waits until it is interrupted
)

type fileSystem struct{ fuse.RawFileSystem }

func (fileSystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, _ []byte) (fuse.ReadResult, fuse.Status) {
	if in.NodeId == slowFile {
		<-cancel
		return nil, fuse.EINTR
	}
	return fuse.ReadResultData([]byte("data")), fuse.OK
}

// A protocol is a ProtocolServer that has been given the kernel's settings as a request of our own making.
type protocol struct {
	reliance
	server *fuse.ProtocolServer
}

func newProtocol(r reliance) protocol {
	options := &fuse.MountOptions{Logger: log.New(io.Discard, "", 0)}
	p := protocol{r, fuse.NewProtocolServer(fileSystem{fuse.NewDefaultRawFileSystem()}, options)}
	reply, status := handle(p, &fuse.InitIn{InHeader: fuse.InHeader{Opcode: opInit}, Major: 7, Minor: 31}, 256)
	r.need(status == fuse.OK && headerOf(reply).Status == 0, "an InitIn is a request, and its reply fits 256 bytes")
	return p
}

// handle passes a request and a reply buffer as one slice each, as a read from /dev/fuse gives them.
func handle[T any](p protocol, request *T, replyBytes int) ([]byte, fuse.Status) {
	reply := make([]byte, replyBytes)
	in := unsafe.Slice((*byte)(unsafe.Pointer(request)), unsafe.Sizeof(*request))
	n, status := p.server.HandleRequest([][]byte{in}, [][]byte{reply})
	return reply[:n], status
}

func headerOf(reply []byte) fuse.OutHeader {
	if len(reply) < headerBytes {
		return fuse.OutHeader{Status: -int32(fuse.EIO)}
	}
	return *(*fuse.OutHeader)(unsafe.Pointer(&reply[0]))
}

func readRequest(node uint64) *fuse.ReadIn {
	return &fuse.ReadIn{InHeader: fuse.InHeader{Opcode: opRead, Unique: 7, NodeId: node}, Size: 100}
}

func TestProtocolServerWritesAWholeReplyIntoOneBuffer(t *testing.T) {
	reliedOnBy(t, "fs/connection.go", func(r reliance) {
		p := newProtocol(r)
		reply, status := handle(p, readRequest(2), 4096)
		want := fuse.OutHeader{Length: uint32(headerBytes + 4), Unique: 7}
		r.need(status == fuse.OK && headerOf(reply) == want && string(reply[headerBytes:]) == "data",
			"the count and the header cover exactly the reply (got %v, %q)", status, reply)
		forget := &fuse.ForgetIn{InHeader: fuse.InHeader{Opcode: opForget, NodeId: 2}, Nlookup: 1}
		reply, status = handle(p, forget, 4096)
		r.need(status == fuse.OK && len(reply) == 0, "a request without a reply gives none (got %v, %q)", status, reply)
	})
}

func TestProtocolServerTakesAnInterruptOfOurOwnMaking(t *testing.T) {
	reliedOnBy(t, "fs/connection.go", func(r reliance) {
		p := newProtocol(r)
		done := make(chan fuse.OutHeader, 1)
		go func() {
			reply, _ := handle(p, readRequest(slowFile), 4096)
			done <- headerOf(reply)
		}()
		synctest.Wait()
		for range 2 { // it is repeated until the request has ended
			handle(p, &fuse.InterruptIn{InHeader: fuse.InHeader{Opcode: opInterrupt}, Unique: 7}, 256)
		}
		synctest.Wait()
		r.need(len(done) == 1, "an interrupt cancels a request that another goroutine is handling")
		got := <-done
		r.need(got.Status == -int32(fuse.EINTR) && got.Unique == 7, "its error is in the reply's header (got %+v)", got)
	})
}
