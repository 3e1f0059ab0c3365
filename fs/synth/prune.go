package synth

import (
	"encoding/binary"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// pruneEvery is after how many new entries the kernel is asked to forget those that were not used meanwhile. It keeps
// a name until it needs the memory, also one that another node has removed, and the server keeps an entry as long.
const pruneEvery = 4096

// prune asks the kernel to forget the entries that have not been looked up since the last time. It keeps those that
// are in use, as when it reclaims memory. Linux before 6.18 refuses the notification. FUSE_NOTIFY_INVAL_ENTRY would work
// there, but waits for the lock of a directory, which a request holds until a daemon answers it.
func (s *Server) prune() {
	s.mu.Lock()
	if s.newNodes < max(pruneEvery, len(s.nodes)/4) { // entries that stay are not walked again and again
		s.mu.Unlock()
		return
	}
	s.newNodes = 0
	var unused []uint64
	for id, e := range s.nodes {
		if !e.used && id != RootID {
			unused = append(unused, id)
		}
		e.used = false
	}
	s.mu.Unlock()
	if len(unused) > 0 {
		header := append(binary.NativeEndian.AppendUint32(nil, uint32(len(unused))), make([]byte, 12)...)
		s.kernel.send(fuse.NOTIFY_PRUNE, append(header, packed(unused...)...))
	}
}
