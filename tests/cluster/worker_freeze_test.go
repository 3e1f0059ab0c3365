package cluster

import (
	"testing"

	"missingos/srv/debug/debugpb"
)

func init() {
	const state = debugpb.Freezer_State_FullMethodName
	workerSuites["freeze"] = workerSuite{map[string]workerAccess{state: asUser}, func(t *testing.T, w *workerWorld) {
		// The member has no task. Tests of srv/job show who may debug one.
		w.check(t, 0, []rpcCase{{"no tasks", w.alice, state, &debugpb.StateRequest{Job: w.jobID}, succeeds}})
	}}
}
