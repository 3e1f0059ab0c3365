package synth

import (
	"encoding/binary"
	"math"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// raisedSize is the kernel's size of an open file that shows the size 0. Its low 32 bits, which FIONREAD uses, are 0.
const raisedSize = 1 << 40

// A notifier writes notifications (linux/fuse.h) to a FUSE device. Handlers may send them, since they wait only for
// the lock of a page that is being read. It is nil without a kernel.
type notifier func(message []byte) error

// Attach must come before [Server.Resume] and the first request. send writes a message to the FUSE device.
func (s *Server) Attach(send func(message []byte) error) { s.kernel = send }

// send ignores errors, which mean that the kernel has forgotten the file or ended the connection.
func (n notifier) send(code int32, body []byte) {
	const headerBytes = 16
	if n == nil {
		return
	}
	message := make([]byte, headerBytes, headerBytes+len(body))
	binary.NativeEndian.PutUint32(message, uint32(cap(message)))
	binary.NativeEndian.PutUint32(message[4:], uint32(-code))
	_ = n(append(message, body...))
}

func packed(words ...uint64) (body []byte) {
	for _, w := range words {
		body = binary.NativeEndian.AppendUint64(body, w)
	}
	return body
}

// growTo stores a zero as the last byte of a file of that size, upon which the kernel's size is not smaller. The page
// does not become valid unless that byte is its first. It waits for a read of that page.
func (n notifier) growTo(node uint64, size int64) {
	body := binary.NativeEndian.AppendUint32(packed(node, uint64(size-1)), 1)
	n.send(fuse.NOTIFY_STORE_CACHE, append(body, 0, 0, 0, 0, 0)) // padding, and the byte
}

// dropAnswers keeps the kernel from applying the attributes of the answers that it is waiting for.
func (n notifier) dropAnswers(node uint64) {
	const noPages = math.MaxUint64 // a negative offset
	n.send(fuse.NOTIFY_INVAL_INODE, packed(node, noPages, 0))
}

// dropPages is dropAnswers that also drops the pages. It waits for the reads of those that are being filled.
func (n notifier) dropPages(node uint64) { n.send(fuse.NOTIFY_INVAL_INODE, packed(node, 0, 0)) }

// wake makes those who sleep in a poll of an open file send another POLL. kh is the kernel's number of it, or 0.
func (n notifier) wake(kh uint64) {
	if kh != 0 {
		n.send(fuse.NOTIFY_POLL, packed(kh))
	}
}
