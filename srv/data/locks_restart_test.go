package data_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// takeEventually gives how long m has waited for l, to the second.
func (m *mounted) takeEventually(l *dcpb.DataFileLock) time.Duration {
	m.t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		m.keep(&dcpb.DataKeepLocksRequest{Epoch: m.epoch})
		if out, err := m.do(try, l, 0); out.GetGranted() {
			return time.Since(began)
		} else if !errors.Is(err, dc.Again) && !errors.Is(err, dc.Unavailable) || time.Since(began) > time.Hour {
			m.t.Fatalf("%v, %v", out, err)
		}
	}
}

func TestEveryLeaderKeepsTheLocksOfARestartingNode(t *testing.T) {
	l := bytesOf(7, 0, 9)
	restarting := &dcpb.DataKeepLocksRequest{Number: 10, Restarting: true}
	suspended := &dcpb.DataKeepLocksRequest{
		Number: 11, Restarting: true, Suspended: true, Claim: true, Held: []*dcpb.DataFileLock{l},
	}
	late, back := &dcpb.DataKeepLocksRequest{Number: 9}, &dcpb.DataKeepLocksRequest{Number: 12}
	for name, test := range map[string]struct {
		requests []*dcpb.DataKeepLocksRequest
		long     bool
	}{
		"restarting":                {[]*dcpb.DataKeepLocksRequest{restarting}, true},
		"suspended":                 {[]*dcpb.DataKeepLocksRequest{restarting, suspended}, true},
		"a late ordinary request":   {[]*dcpb.DataKeepLocksRequest{restarting, late}, true},
		"back":                      {[]*dcpb.DataKeepLocksRequest{restarting, suspended, back}, false},
		"back, and a late farewell": {[]*dcpb.DataKeepLocksRequest{restarting, back, suspended}, false},
	} {
		for _, newLeader := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				c := datatest.New(t, 2)
				a, b := mount(t, c, 1), mount(t, c, 2)
				a.take(l)
				for _, q := range test.requests {
					q.Epoch = a.epoch
					a.keep(q)
				}
				if newLeader {
					c.Meta.Resign()
					c.Meta.Lead()
					b.claim()
				}
				waited := b.takeEventually(l)
				if waited < file.LockTTL || (waited > dc.RestartHold) != test.long {
					t.Errorf("%s, new leader %v: the lock was kept for %s", name, newLeader, waited)
				}
			})
		}
	}
}
