package ctl

import (
	"context"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/rpc"
)

// alertingDaemon has no mount, and cannot tell about certificates or backups.
type alertingDaemon struct {
	dcpb.UnimplementedAdminServer
	doctorpb.UnimplementedDoctorServer
	alerts string
	err    error
}

func (alertingDaemon) Status(context.Context, *dcpb.AdminStatusRequest) (*dcpb.AdminStatusReply, error) {
	return &dcpb.AdminStatusReply{}, nil
}

func (alertingDaemon) ExamineAll(*doctorpb.ExamineRequest, doctorpb.Doctor_ExamineAllServer) error {
	return nil
}

func (d alertingDaemon) Alerts(context.Context, *doctorpb.AlertsRequest) (*doctorpb.AlertsReply, error) {
	return &doctorpb.AlertsReply{Text: []byte(d.alerts)}, rpc.ToStatus(d.err)
}

// runAt runs dcctl on a node's directory, and returns all that it prints.
func runAt(t *testing.T, dir, command string) (string, int) {
	var out strings.Builder
	env := &Env{Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }}
	exit := Main(t.Context(), env, append([]string{"--dir", dir}, strings.Fields(command)...))
	return out.String(), exit
}

func TestCommandsAgreeOnAlerts(t *testing.T) {
	const (
		warning  = `{"severity":"warning","name":"new-kind","subject":"n2","problem":"p"}` + "\n"
		critical = `{"severity":"critical","name":"common","subject":"n1","problem":"p"}` + "\n"
	)
	for name, tt := range map[string]struct {
		daemon alertingDaemon
		want   string
		exits  map[string]int
	}{
		"a warning": {
			alertingDaemon{alerts: warning},
			"new-kind",
			map[string]int{"status": 0, "status --json": 0, "alerts --json": 3, "doctor": 1},
		},
		"behind many critical ones": {
			alertingDaemon{alerts: strings.Repeat(critical, 50) + warning},
			"new-kind",
			map[string]int{"status": 0, "alerts --json": 3, "doctor": 3},
		},
		"refused": {
			alertingDaemon{err: dc.Errorf(dc.Denied, "", "", "log in")},
			"not checked: log in",
			map[string]int{"status": 0, "doctor": 1},
		},
		"incomplete": {
			alertingDaemon{alerts: warning + `{"missing":["n2","n3"]}`},
			"not checked: no answer from n3",
			map[string]int{"status": 0, "doctor": 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			lis, err := net.Listen("unix", socketName)
			if err != nil {
				t.Fatal(err)
			}
			s := grpc.NewServer()
			dcpb.RegisterAdminServer(s, tt.daemon)
			doctorpb.RegisterDoctorServer(s, tt.daemon)
			go func() { _ = s.Serve(lis) }()
			defer s.Stop()
			for command, want := range tt.exits {
				if out, exit := runAt(t, ".", command); exit != want || !strings.Contains(out, tt.want) {
					t.Errorf("%s exits with %d, want %d and %q:\n%s", command, exit, want, tt.want, out)
				}
			}
		})
	}
}

func FuzzParseAlerts(f *testing.F) {
	f.Add(`{"name":"a","subject":"n1"}` + "\n" + `{"missing":["n1"]}`)
	f.Fuzz(func(t *testing.T, text string) {
		if alerts, _ := parseAlerts([]byte(text)); len(alerts) > strings.Count(text, "\n")+1 {
			t.Errorf("%d alerts from %q", len(alerts), text)
		}
	})
}
