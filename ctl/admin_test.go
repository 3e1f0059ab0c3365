package ctl

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

type adminWithoutQuorum struct{ dcpb.UnimplementedAdminServer }

func (adminWithoutQuorum) Status(context.Context, *dcpb.AdminStatusRequest) (*dcpb.AdminStatusReply, error) {
	return &dcpb.AdminStatusReply{Stale: true}, nil
}

// serveAdmin answers at the admin socket of dir, which may be of any length.
func serveAdmin(t *testing.T, dir string, admin dcpb.AdminServer) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir)
	lis, err := net.Listen("unix", socketName)
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	dcpb.RegisterAdminServer(s, admin)
	go func() { _ = s.Serve(lis) }()
	t.Cleanup(s.Stop)
}

func TestADaemonIsFoundInADirectoryOfAnyName(t *testing.T) {
	for _, name := range []string{"a b#c?", "100%", "q[1]", strings.Repeat("long", 40)} {
		root := filepath.Join(t.TempDir(), name)
		serveAdmin(t, filepath.Join(root, "n1"), adminWithoutQuorum{})
		if _, err := status(t.Context(), &Env{Dir: root}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestACommandWithALongLimitSaysThatItLacksAQuorum(t *testing.T) {
	dir := t.TempDir()
	serveAdmin(t, dir, adminWithoutQuorum{})
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0) // echoes what is written to it
	if err != nil {
		t.Skip(err)
	}
	defer terminal.Close()
	Main(t.Context(), &Env{Stderr: terminal, Getenv: func(string) string { return "" }},
		[]string{"--dir", dir, "data", "check"})
	if line, err := bufio.NewReader(terminal).ReadString('\n'); !strings.Contains(line, "has no quorum") {
		t.Errorf("the first line is %q (%v)", line, err)
	}
}

func TestDoctorsAdviceFitsTheReasonWhyNoDaemonAnswers(t *testing.T) {
	for _, tt := range []struct {
		file   string
		reason error
		want   string
	}{
		{"node.json", errors.New("no node runs"), "systemctl start dcd"},
		{"node.json", dc.Errorf(dc.Unavailable, "", "", "no answer in time"), "restart it if"},
		{"cluster.json", errors.New("no node runs"), "dcctl local up --dir"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, tt.file), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		if got := examineAlone(&Env{Dir: dir}, tt.reason)[0].Advice; !strings.Contains(got, tt.want) {
			t.Errorf("%s, %v: got %q, want %q", tt.file, tt.reason, got, tt.want)
		}
	}
}
