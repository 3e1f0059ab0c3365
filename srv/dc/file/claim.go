package file

import "context"

// A Claim is a set of things that a node has told the leader it may be doing with a file. The leader recalls a claim
// before it lets another node do something that conflicts with it. Claims last as long as the node's leases do.
type Claim uint32

// The claims.
const (
	// ClaimWrite: the file is open for writing. It conflicts with ClaimExec.
	ClaimWrite Claim = 1 << iota
	// ClaimExec: a program is running from the file.
	ClaimExec
	// ClaimBuffer: the node may hold unpublished writes. Only one node has it at a time.
	ClaimBuffer
	// ClaimCache: the kernel holds pages or the size of the open file. It conflicts with nothing, and is recalled
	// after each change of the content by another node.
	ClaimCache
	// ClaimStores: the node may unlock the file without publishing what was stored through mappings. It is granted
	// only while no other node has a claim, and is recalled before another node reads the file. It needs
	// dc.Format016, is asked for alone, and is never reclaimed.
	ClaimStores
	// ClaimLocks: the node locks the file, and no other has such stores. The same three conditions apply.
	ClaimLocks
)

// Conflicts gives the claims that other nodes must give up before c is granted.
func (c Claim) Conflicts() Claim {
	conflicts := c & ClaimBuffer
	if c&ClaimWrite != 0 {
		conflicts |= ClaimExec
	}
	if c&ClaimExec != 0 {
		conflicts |= ClaimWrite
	}
	return conflicts
}

// A ClaimHolder is the part of a node that acts under its claims.
type ClaimHolder interface {
	// Recall prepares the answer to a recall, and returns within a bounded time. For ClaimBuffer it calls stop, after
	// which the claim admits no more writes, and then publishes. For ClaimCache it brings the kernel up to date.
	Recall(ctx context.Context, ino Ino, recalled Claim, stop func())
	// InUse gives the claims that the node cannot give up. It must not block or call the client.
	InUse(ino Ino) Claim
	// Reclaim gets back all claims that the node relies on and has lost.
	Reclaim(ctx context.Context) error
}
