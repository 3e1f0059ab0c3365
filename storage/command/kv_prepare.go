package command

import "bytes"

// Repeats tells whether c aborts an earlier prepare of its own transaction, in order to vote again. That is one
// command, so the rows stay locked.
func (c *KVPrepare) Repeats() bool {
	return len(c.GetFinish()) == 1 && bytes.Equal(c.Finish[0].GetId(), c.Id)
}
