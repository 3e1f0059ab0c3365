package lease

import "missingos/srv/dc/file"

// AnnounceMove has all connections but one, which may be nil, told that a directory was renamed. Nobody waits for that.
func (t *Table) AnnounceMove(dir file.Ino, except *Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		if c != except && len(c.moved) < file.MaxMovedDirs {
			c.moved = append(c.moved, uint64(dir))
			c.wake()
		}
	}
}

// Moved gives the renamed directories that the node is to be told of; see [Conn.Kick].
func (c *Conn) Moved() []uint64 {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	moved := c.moved
	c.moved = nil
	return moved
}
