package ctl

import (
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestAStartWaitsForThePortOfTheEndedJob(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	e, port := endpoint{root: t.TempDir(), job: "ingress"}, l.Addr().(*net.TCPAddr).Port
	synctest.Test(t, func(t *testing.T) {
		if began := time.Now(); e.checkPort("port", port) == nil || time.Since(began) != 0 {
			t.Error("without an earlier job, a port in use is not refused at once")
		}
		if err := os.MkdirAll(e.path("jobs/ingress"), 0o755); err != nil {
			t.Fatal(err)
		}
		if e.checkPort("port", port) == nil {
			t.Error("a port that stays in use is accepted")
		}
		time.AfterFunc(portReleaseTimeout/2, func() { l.Close() })
		if err := e.checkPort("port", port); err != nil {
			t.Error(err)
		}
	})
}
