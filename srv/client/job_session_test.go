package client_test

import (
	"errors"
	"testing"

	"missingos/scheduler/driver/session"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// The client has no nodes, so it must refuse before it sends anything.
func TestNoProgramIsNamedToANodeThatWouldIgnoreIt(t *testing.T) {
	cfg := client.Config{Node: 1}
	cfg.Formats = cfg.Formats.With(dc.Format016, func() error { return dc.Errorf(dc.Unsupported, "", "", "not finalized") })
	jobs := client.NewJobs(client.New(cfg))
	if err := jobs.Exec(t.Context(), 2, &work.Exec{Program: "proxy"}, nil); !errors.Is(err, dc.Unsupported) {
		t.Errorf("exec: got %v", err)
	}
	err := jobs.Session(t.Context(), 2, nil, &session.Start{Program: "proxy"}, session.Peer{})
	if !errors.Is(err, dc.Unsupported) {
		t.Errorf("session: got %v", err)
	}
}
