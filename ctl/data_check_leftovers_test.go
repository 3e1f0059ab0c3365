package ctl

import (
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

type findingDaemon struct {
	alertingDaemon
	kinds []string
}

func (d findingDaemon) DataCheck(_ *dcpb.AdminDataCheckRequest, out dcpb.Admin_DataCheckServer) error {
	reply := &dcpb.AdminDataCheckReply{Done: true}
	for _, kind := range d.kinds {
		reply.Findings = append(reply.Findings, &dcpb.DataFinding{What: kind})
	}
	return out.Send(reply)
}

func TestCopiesThatACrashLeavesAreListedButNoProblem(t *testing.T) {
	for kinds, want := range map[string]int{"surplus orphan": 0, "surplus missing": 3} {
		t.Run(kinds, func(t *testing.T) {
			t.Chdir(t.TempDir())
			lis, err := net.Listen("unix", socketName)
			if err != nil {
				t.Fatal(err)
			}
			s := grpc.NewServer()
			dcpb.RegisterAdminServer(s, findingDaemon{kinds: strings.Fields(kinds)})
			go func() { _ = s.Serve(lis) }()
			defer s.Stop()
			if out, exit := runAt(t, ".", "data check"); exit != want || !strings.Contains(out, "surplus\t") {
				t.Errorf("it exits with %d, want %d:\n%s", exit, want, out)
			}
		})
	}
}
