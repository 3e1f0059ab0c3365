package cluster

import (
	"testing"

	"missingos/srv/debug/cores/corespb"
	"missingos/srv/debug/stacks/stackspb"
)

func init() {
	rows := map[string]workerAccess{stackspb.Stacks_Read_FullMethodName: asUser}
	everyMethod(rows, asUser, "dc.cores.v1.Cores", "Dump", "List", "Remove", "Read")
	// The member has no task. With one, debug.Node judges the caller.
	workerSuites["stacks"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		files := &corespb.FilesRequest{Job: w.jobID}
		read := &corespb.ReadRequest{Job: w.jobID, File: &corespb.File{Name: "0", Attempt: 1}}
		w.check(t, 0, []rpcCase{
			{"", w.alice, stackspb.Stacks_Read_FullMethodName, &stackspb.ReadRequest{Job: w.jobID}, succeeds},
			{"", w.alice, corespb.Cores_Dump_FullMethodName, &corespb.DumpRequest{Job: w.jobID}, succeeds},
			{"", w.alice, corespb.Cores_List_FullMethodName, files, succeeds},
			{"", w.alice, corespb.Cores_Remove_FullMethodName, files, succeeds},
			{"no such task", w.alice, corespb.Cores_Read_FullMethodName, read, admitted},
		})
	}}
}
