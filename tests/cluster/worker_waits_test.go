package cluster

import (
	"testing"

	"missingos/srv/debug/waits/waitspb"
)

func init() {
	const sample = waitspb.Waits_Sample_FullMethodName
	rows := map[string]workerAccess{sample: asUser}
	workerSuites["waits"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		req := &waitspb.SampleRequest{Job: w.jobID, Locks: []*waitspb.LockID{{Name: []byte("a")}}}
		w.check(t, 0, []rpcCase{{"", w.alice, sample, req, succeeds}, {"", w.bob, sample, req, refused}})
	}}
}
