package job

import "missingos/storage"

// skippedJobs is how many job ids [Recover] leaves out. Jobs without a name are called by their ids, so they stay
// small.
const skippedJobs = 1000

// Recover edits a state that may have lost its latest entries. Later fencing tokens are above floor.
func Recover(tx storage.Tx, floor uint64) {
	s := newStep(tx)
	s.begin()
	s.state.LastFence, s.state.Revision = max(s.state.LastFence, floor), max(s.state.Revision, floor)
	s.state.LastJob += skippedJobs
	s.write()
}
