package cluster

import (
	"context"
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/logs/store"
)

const holdMethod = "/dc.auditheld.v1.Holder/Hold"

func init() {
	rows := map[string]workerAccess{
		dcpb.Log_Read_FullMethodName: asUser, dcpb.Log_Exchange_FullMethodName: asNode,
		dcpb.Trace_Spans_FullMethodName: whileBusy, dcpb.Log_Seal_FullMethodName: closed,
		holdMethod: asNode,
	}
	everyMethod(rows, asUser, "dc.v1.Metrics", "Current", "Select", "Alerts")
	everyMethod(rows, asUser, "dc.v1.Proc", "List", "Status", "Read", "Signal")
	everyMethod(rows, asUser, "dc.v1.Trace", "Live", "Slow", "Find")
	workerSuites["observe"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		observeAsWorker(t, w, succeeds)
		workerLogs(t, w)
		workerHandsOverItsAudit(t, w)
		workerProcesses(t, w)
		w.deny(t, "deny user:alice read /dc/log\ndeny user:alice read /dc/metrics\n"+
			"deny user:alice read /dc/proc\ndeny user:alice read /dc/trace")
		observeAsWorker(t, w, refused)
		eventuallyAudited(t, w, "user:alice warn read /dc/metrics/query: ", "denied by policy line")
	}}
}

func allLines(audit bool) *dcpb.LogReadRequest {
	return &dcpb.LogReadRequest{UpTo: math.MaxInt64, MaxBytes: 1 << 20, Reverse: true, Audit: audit}
}

func observeAsWorker(t *testing.T, w *workerWorld, want rpcOutcome) {
	self := &dcpb.ProcRef{Pid: int32(os.Getpid())}
	w.check(t, 0, []rpcCase{
		{"", w.alice, dcpb.Log_Read_FullMethodName, allLines(false), want},
		{"", w.job, dcpb.Metrics_Current_FullMethodName, nil, want},
		{"", w.alice, dcpb.Metrics_Select_FullMethodName, nil, want},
		{"", w.alice, dcpb.Metrics_Alerts_FullMethodName, nil, want},
		{"", w.alice, dcpb.Proc_List_FullMethodName, &dcpb.ProcListRequest{Tasks: true}, want},
		{"", w.alice, dcpb.Proc_Status_FullMethodName, &dcpb.ProcStatusRequest{Ref: self}, want},
		{"", w.alice, dcpb.Trace_Live_FullMethodName, nil, want},
		{"", w.alice, dcpb.Trace_Slow_FullMethodName, nil, want},
		{"", w.alice, dcpb.Trace_Find_FullMethodName, nil, want},
	})
}

// linesFor returns the member's newest lines that a caller on the worker gets, as "SOURCE LEVEL MESSAGE".
func linesFor(t *testing.T, w *workerWorld, as dc.Principal, audit bool) (lines []string) {
	return decodeLines(made(w.call(t, as, 0, dcpb.Log_Read_FullMethodName, allLines(audit)))(t).(*dcpb.LogReadReply))
}

// auditLines reads the audit on the member, because no caller on a worker may.
func auditLines(ctx context.Context, w *workerWorld) (lines []string, err error) {
	err = w.c.Client(1).OnNode(ctx, 1, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		req := allLines(true)
		req.Header = h
		reply, err := dcpb.NewLogClient(cc).Read(ctx, req)
		lines = decodeLines(reply)
		return err
	})
	return lines, err
}

func decodeLines(reply *dcpb.LogReadReply) (lines []string) {
	for d := store.NewDecoder(reply.GetLines()); d.Next(); {
		lines = append(lines, d.Source+" "+d.Level.String()+" "+string(d.Text))
	}
	return lines
}

func eventuallyAudited(t *testing.T, w *workerWorld, prefix, part string) {
	t.Helper()
	eventually(t, "the line is in the audit: "+prefix+part, func(ctx context.Context) error {
		w.call(t, w.alice, 0, dcpb.Metrics_Select_FullMethodName, nil) // earlier refusals may have used up her rate
		lines, err := auditLines(ctx, w)
		if err != nil {
			return err
		}
		for _, line := range lines {
			if strings.HasPrefix(line, prefix) && strings.Contains(line, part) {
				return nil
			}
		}
		return dc.NotFound
	})
}

func workerLogs(t *testing.T, w *workerWorld) {
	const read = dcpb.Log_Read_FullMethodName
	w.check(t, 0, []rpcCase{
		{"root's lines", w.alice, read, &dcpb.LogReadRequest{Uid: new(uint32(0))}, refused},
		{"the audit", w.alice, read, allLines(true), refused},
		{"the audit", w.job, read, allLines(true), refused},
		{"", w.daemon, dcpb.Trace_Spans_FullMethodName, nil, succeeds},
		{"", w.alice, dcpb.Trace_Spans_FullMethodName, nil, refused},
	})
	if lines := linesFor(t, w, w.alice, false); len(lines) > 0 {
		t.Errorf("alice has logged nothing, and reads %q", lines)
	}
	short := map[string]*dcpb.LogSettings_Value{"retention": {Value: 1, ChangedNs: math.MaxInt64}}
	exchange := &dcpb.LogExchangeRequest{Settings: &dcpb.LogSettings{Values: short}}
	got := made(w.call(t, w.daemon, 0, dcpb.Log_Exchange_FullMethodName, exchange))(t).(*dcpb.LogSettings)
	if len(got.Values) > 0 {
		t.Errorf("the member has adopted a worker's settings: %v", got)
	}
}

func workerHandsOverItsAudit(t *testing.T, w *workerWorld) {
	hold := func(name string, end int64) proto.Message {
		req := newMessage(t, w.methods[holdMethod].Input())
		made(0, protojson.Unmarshal(fmt.Appendf(nil, `{"name": "%s~%d~0", "piece": "eA=="}`, name, end), req))(t)
		return req
	}
	later := time.Now().Add(time.Minute).Unix()
	w.check(t, 0, []rpcCase{
		{"its own copy", w.daemon, holdMethod, hold("tail", later), succeeds},
		{"as a user", w.alice, holdMethod, hold("tail", later), refused},
		{"a copy from before it joined", w.daemon, holdMethod, hold("tail", 1), refused},
	})
}

// workerProcesses sends only the signal 0, and only to the test's own process, which is the member's daemon.
func workerProcesses(t *testing.T, w *workerWorld) {
	ref := &dcpb.ProcRef{Pid: int32(os.Getpid())}
	status := made(w.call(t, w.admin, 0, dcpb.Proc_Status_FullMethodName, &dcpb.ProcStatusRequest{Ref: ref}))(t)
	ref.Id = status.(*dcpb.ProcStatusReply).Process.Id
	for _, as := range []dc.Principal{w.admin, w.alice} {
		if as.UID == 0 || int(as.UID) != os.Getuid() {
			w.check(t, 0, []rpcCase{
				{
					"the daemon", as, dcpb.Proc_Read_FullMethodName, &dcpb.ProcReadRequest{Ref: ref, File: "environ"},
					refused,
				},
				{"the daemon", as, dcpb.Proc_Signal_FullMethodName, &dcpb.ProcSignalRequest{Ref: ref}, refused},
			})
		}
	}
}
