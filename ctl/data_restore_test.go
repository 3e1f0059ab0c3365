package ctl

import (
	"context"
	"io"
	"testing"

	"missingos/srv/dcpb"
)

// restoringAdmin is a cluster with an unfinished restore, whose blocks have not been counted yet.
type restoringAdmin struct{ dcpb.UnimplementedAdminServer }

func (restoringAdmin) Status(context.Context, *dcpb.AdminStatusRequest) (*dcpb.AdminStatusReply, error) {
	return &dcpb.AdminStatusReply{Restoring: "cluster/000001"}, nil
}

func (restoringAdmin) DataStatus(context.Context, *dcpb.AdminDataStatusRequest) (*dcpb.DataCareReply, error) {
	return &dcpb.DataCareReply{}, nil
}

// The operations guide says to keep the backup until this command succeeds.
func TestDataStatusFailsWhileARestoreIsUnfinished(t *testing.T) {
	dir := t.TempDir()
	serveAdmin(t, dir, restoringAdmin{})
	env := &Env{Stdout: io.Discard, Stderr: io.Discard, Getenv: func(string) string { return "" }}
	if status := Main(t.Context(), env, []string{"--dir", dir, "data", "status"}); status != 3 {
		t.Errorf("exit status %d, want 3", status)
	}
}
