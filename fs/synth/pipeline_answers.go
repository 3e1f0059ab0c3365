package synth

import (
	"bytes"
	"fmt"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// textChunkBytes is the size in which Python's text files read. At a write they drop what they have read ahead,
// without seeking back, so a read of this size gets one line only.
const textChunkBytes = 8192

// An answerBuffer holds the unread answers of a pipeline, and the last ones that were read. Buffered files and the
// shell read ahead, and seek back before their next read or write.
type answerBuffer struct {
	data   []byte
	next   int   // data before it has been read
	offset int64 // the file offset of next, if next > 0
}

func (b *answerBuffer) add(line []byte) { b.data = append(b.data, line...) }
func (b *answerBuffer) unread() int     { return len(b.data) - b.next }
func (b *answerBuffer) full() bool      { return b.unread() >= dc.MaxTxnAnswerBytes }

// seek makes the bytes from a file offset on unread again, and tells whether it could. The first read after a write
// can be at any offset.
func (b *answerBuffer) seek(offset int64) bool {
	back := b.offset - offset
	if back < 0 || back > int64(b.next) {
		return b.next == 0
	}
	b.next, b.offset = b.next-int(back), offset
	return true
}

func (b *answerBuffer) read(dst []byte, offset int64) int {
	if b.next > replayBytes {
		b.data, b.next = b.data[b.next-replayBytes:], replayBytes
	}
	rest := b.data[b.next:]
	if len(dst) == textChunkBytes {
		if end := bytes.IndexByte(rest[:min(len(rest), len(dst))], '\n'); end >= 0 {
			rest = rest[:end+1]
		}
	}
	n := copy(dst, rest)
	b.next, b.offset = b.next+n, offset+int64(n)
	return n
}

// forgetRead is called at a write, which moves the file offset.
func (b *answerBuffer) forgetRead() {
	if b.unread() == 0 && len(b.data) <= dc.MaxBatchBytes {
		b.data, b.next = b.data[:0], 0 // reuse the space
	}
	b.data, b.next = b.data[b.next:], 0
}

// errorLine has no "succeeded", which would say that the request ran.
func errorLine(err error) []byte {
	name := unix.ErrnoName(Errno(dc.KindOf(err)))
	if name == "ENOTSUP" { // the manual uses the other name of this number
		name = "EOPNOTSUPP"
	}
	return fmt.Appendf(nil, `{"error":%s,"errno":%q}`+"\n", jsonOf(err.Error()), name)
}
