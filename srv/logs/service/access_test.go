package service

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

func TestReadersGetOnlyTheLinesThatThePolicyAndTheirNodeAllow(t *testing.T) {
	only := func(path string) *dc.Delegation {
		return &dc.Delegation{Login: 1, Subject: 7, Narrowed: true, Only: []dc.Grant{{Path: path}}}
	}
	run(t, nil, func(r *rig) {
		for _, o := range []store.Origin{{}, {Job: "sys"}, {UID: 7}, {UID: 7, Job: "web"}, {UID: 7, Job: "pay"}} {
			b := store.Batch{Origin: o}
			b.Add(logs.Info, fmt.Appendf(nil, "%d/%s", o.UID, o.Job))
			if err := r.write(&b); err != nil {
				r.t.Fatal(err)
			}
		}
		for _, c := range []struct {
			name, rules, job string
			who              dc.Principal
			want             string
		}{
			{name: "root", want: "0/ 0/sys 7/ 7/web 7/pay"},
			{
				name: "root's job on a worker", who: dc.Principal{Job: "sys", Via: &dc.Delegation{Worker: true}},
				want: "0/sys",
			},
			{name: "a denied job", rules: "deny user:7 read /dc/jobs/pay", who: dc.Principal{UID: 7}, want: "7/ 7/web"},
			{
				name: "its denied log", rules: "deny user:7 read /dc/log/job/pay", who: dc.Principal{UID: 7},
				want: "7/ 7/web",
			},
			{
				name: "a denied node", rules: "deny user:7 read /dc/log/node/n1", who: dc.Principal{UID: 7},
				want: "7/web 7/pay",
			},
			{name: "a denied tree", rules: "deny user:7 read /dc/log", who: dc.Principal{UID: 7}, want: "refused"},
			{name: "a grant of the tree", who: dc.Principal{UID: 7, Via: only("log")}, want: "7/ 7/web 7/pay"},
			{name: "a grant of a job", who: dc.Principal{UID: 7, Via: only("log/job/web")}, job: "web", want: "7/web"},
			{name: "beyond that grant", who: dc.Principal{UID: 7, Via: only("log/job/web")}, want: "refused"},
		} {
			c.who.Node = 1
			access := tree.Access{Rules: func() *policy.Rules { return policy.MustNew(false, c.rules) }}.Quiet()
			scan := store.Scan{Selection: store.Selection{UpTo: math.MaxInt64, Job: c.job}, MaxBytes: math.MaxInt}
			got := []string{"refused"}
			if r.restrict(&scan.Selection, access, c.who, dcpb.LogReadRequest_LINES, "n1") == nil {
				page, _ := r.store.Snapshot().Read(r.t.Context(), scan)
				got = nil
				for d := store.NewDecoder(page.Lines); d.Next(); {
					got = append(got, string(d.Text))
				}
			}
			if got := strings.Join(got, " "); got != c.want {
				r.t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
		}
	})
}

func TestAFloodOfRefusalsIsCountedAndHidesNoOtherEvent(t *testing.T) {
	run(t, nil, func(r *rig) {
		const flood = 5000
		bob := dc.Principal{UID: 7, Node: 1, PID: 9, Via: &dc.Delegation{User: "bob", Login: 1}}
		for range flood {
			r.Audit(dc.AuditEvent{Who: bob, Act: "read", Path: "kv/a\nb", Result: "denied"})
		}
		r.Audit(dc.AuditEvent{Who: bob, Act: "logout", Result: "ok"})
		r.Audit(dc.AuditEvent{Who: bob, Act: "drain", Path: "nodes/n2/ctl", Result: "failed: no", Admitted: true})
		r.Audit(dc.AuditEvent{Who: dc.Principal{UID: 8, Node: 1}, Act: "read", Path: "kv", Result: "denied"})
		time.Sleep(2 * reportPause)
		r.stop()
		r.start()

		result, err := r.AuditLog().Search(r.as(0), logs.Query{})
		var lines []string
		for _, l := range result.Records {
			lines = append(lines, fmt.Sprintf("%s %s %s", l.Source, l.Level, l.Message))
		}
		kept := len(lines) - 4
		want := []string{
			`user:bob warn read /dc/kv/a\nb: denied (uid 7 on n1, pid 9)`,
			"user:bob notice logout: ok (uid 7 on n1, pid 9)",
			"user:bob warn drain /dc/nodes/n2/ctl: failed: no (uid 7 on n1, pid 9)",
			"user:8 warn read /dc/kv: denied (uid 8 on n1, pid 0)",
			fmt.Sprintf("node:n1 warn %d lines dropped: its callers were refused too often", flood-kept),
		}
		if got := slices.Compact(lines); err != nil || kept > 500 || !slices.Equal(got, want) {
			r.t.Errorf("got %d refusals in %q, %v; want %q", kept, got, err, want)
		}
		if _, err := r.AuditLog().Search(r.as(7), logs.Query{}); !errors.Is(err, dc.Denied) {
			r.t.Errorf("a user reads the audit: %v", err)
		}
		r.want("")
	})
}
