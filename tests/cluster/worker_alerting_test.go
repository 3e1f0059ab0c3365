package cluster

import (
	"testing"

	"missingos/srv/dcpb"
)

func init() {
	const files = dcpb.Alerting_Files_FullMethodName
	rows := map[string]workerAccess{files: asUser, dcpb.Alerting_Sync_FullMethodName: closed}
	workerSuites["alerting"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		type request = dcpb.AlertingFilesRequest
		write := &request{Op: dcpb.AlertingFilesRequest_WRITE, Name: "alice"}
		read := &request{Op: dcpb.AlertingFilesRequest_READ, Name: "alice"}
		remove := &request{Op: dcpb.AlertingFilesRequest_REMOVE, Name: "alice"}
		w.check(t, 0, []rpcCase{
			{"her own file", w.alice, files, write, succeeds},
			{"her own file", w.alice, files, read, succeeds},
			{"another's file", w.admin, files, remove, refused},
			{"the receivers", w.admin, files, &request{Op: dcpb.AlertingFilesRequest_READ, Notify: true}, refused},
			{"the receivers", w.admin, files, &request{Op: dcpb.AlertingFilesRequest_WRITE, Notify: true}, refused},
			{"her own file", w.alice, files, remove, succeeds},
		})
		w.deny(t, "deny user:alice read /dc/metrics")
		w.check(t, 0, []rpcCase{{"", w.alice, files, nil, refused}, {"", w.alice, files, write, refused}})
	}}
}
