package syslog

import (
	"bytes"

	"missingos/srv/logs"
)

// A framer cuts a TCP stream into messages (RFC 6587). Each message may use either framing: one that begins with
// "LENGTH <" is counted, and any other ends at a newline or a NUL. A message of more than logs.MaxLineBytes comes in
// pieces.
type framer struct {
	counted  int  // bytes that are left of a counted message
	midline  bool // a piece of a line has been returned
	searched int  // so many bytes at the start of the input have neither
}

// next returns the message that data begins with, and how many bytes it has used. That is 0 if it needs more.
func (f *framer) next(data []byte, atEOF bool) (message []byte, used int) {
	if f.counted == 0 && !f.midline {
		if f.counted, used = cutLength(data); used > 0 {
			f.searched = 0
			return nil, used
		}
	}
	if f.counted > 0 {
		n := min(f.counted, logs.MaxLineBytes)
		if len(data) < n && !atEOF {
			return nil, 0
		}
		n = min(n, len(data))
		f.counted -= n
		return data[:n], n
	}
	data = data[:min(len(data), logs.MaxLineBytes)]
	if end := bytes.IndexAny(data[f.searched:], "\n\x00"); end >= 0 {
		end += f.searched
		f.midline, f.searched = false, 0
		return data[:end], end + 1
	}
	if f.searched = len(data); len(data) < logs.MaxLineBytes && !atEOF {
		return nil, 0
	}
	f.midline, f.searched = true, 0
	return data, len(data)
}

func cutLength(data []byte) (length, used int) {
	const maxDigits = 8
	for used < min(len(data), maxDigits) && data[used] >= '0' && data[used] <= '9' {
		length, used = 10*length+int(data[used]-'0'), used+1
	}
	if length == 0 || !bytes.HasPrefix(data[used:], []byte(" <")) {
		return 0, 0
	}
	return length, used + 1
}
