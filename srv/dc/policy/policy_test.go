package policy

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc"
)

const ada, bob, eve = 1001, 1002, 1003

var testNames = Names{
	Users:  map[string]uint32{"ada": ada, "bob": bob, "eve": eve},
	Groups: map[string][]uint32{"staff": {ada, bob}, "admin": {ada}},
	Trees:  []string{"auth", "data", "jobs", "kv"},
}

func compile(t *testing.T, enforce bool, text string) *Rules {
	t.Helper()
	rules, err := Parse(text, testNames)
	if err != nil {
		t.Fatal(err)
	}
	return New(enforce, append(rules, AdminRule([]uint32{ada})), map[uint32]Limit{
		eve: {Disabled: true}, 7: {MaxPriority: new(10)},
	})
}

func local(uid uint32) dc.Principal {
	return dc.Principal{UID: uid, Node: 1, Via: &dc.Delegation{Believed: true}}
}

func login(uid uint32, only ...dc.Grant) dc.Principal {
	return dc.Principal{UID: uid, Node: 1, Via: &dc.Delegation{
		User: "u", Subject: uid, Login: 5, Admin: uid == ada, Narrowed: only != nil, Only: only,
	}}
}

func task(uid uint32, job string, parents ...string) dc.Principal {
	return dc.Principal{UID: uid, Node: 1, Job: job, Via: &dc.Delegation{Subject: uid, JobID: 9, Parents: parents}}
}

func with(p dc.Principal, change func(*dc.Delegation)) dc.Principal {
	v := *p.Via
	change(&v)
	p.Via = &v
	return p
}

func TestDecide(t *testing.T) {
	const text = `# payroll
deny group:all read,write /dc/kv/pay
allow user:ada read /dc/kv/pay
allow group:staff read /dc/kv/pay/public
deny user:bob read /dc/kv/pay/public/x
allow user:bob read /dc/kv/pay/public/x
deny job:web write /dc
allow job:web write,read /dc/kv
allow user:bob admin /dc/jobs
deny group:staff read write admin /dc/auth
deny user:0 exec /dc/data/bin
`
	open, enforce := compile(t, false, text), compile(t, true, text)
	anonymous := dc.Principal{UID: bob, Node: 1, Via: &dc.Delegation{Anonymous: true}}
	rootAsAda := login(ada)
	rootAsAda.UID = 0
	rootTask := with(task(0, "x"), func(v *dc.Delegation) { v.Believed = true })
	rootWebTask := with(task(0, "web"), func(v *dc.Delegation) { v.Believed = true })
	web := dc.Principal{Node: 1, Via: &dc.Delegation{Web: true}}
	for _, c := range []struct {
		rules   *Rules
		who     dc.Principal
		request string // VERB PATH [below]
		allow   bool
		why     string
	}{
		{nil, local(bob), "write kv/pay", true, "mode open"},
		{nil, local(bob), "admin nodes", false, "only root may do this, not uid 1002"},
		{nil, local(0), "admin nodes", true, "mode open"},
		{nil, anonymous, "read kv", false, "not logged in"},
		{open, local(bob), "read kv/pay/a", false, "denied by policy line 2: deny group:all read,write /dc/kv/pay"},
		{open, local(0), "read kv/pay", false, "line 2"},
		{open, dc.Principal{UID: bob, Node: 1}, "read kv/pay/", false, "line 2"},
		{open, dc.System(1), "read kv/pay", true, "daemon"},
		{open, local(bob), "read kv/payroll", true, "no rule"},
		{open, local(bob), "use kv/pay", true, "no rule"},
		{open, local(ada), "read kv/pay/a", true, "line 3"},
		{open, local(ada), "write kv/pay/a", false, "line 2"},
		{open, local(bob), "read kv/pay/public/a", true, "line 4"},
		{open, local(bob), "read kv/pay/public/x", false, "line 5"},
		{open, local(bob), "read kv", true, "no rule"},
		{open, local(bob), "read kv below", false, "line 2"},
		{open, local(bob), "read kv/pay/public below", false, "line 5"},
		{open, local(ada), "read kv below", true, "no rule"},
		{open, local(0), "exec data/bin/x", false, "line 11"},
		{open, local(eve), "read data", false, "disabled"},
		{open, local(0), "admin auth/policy", true, "administrator"},
		{open, rootTask, "admin nodes", true, "mode open"},
		{open, rootTask, "write auth/policy", true, "administrator"},
		{open, rootWebTask, "write auth/policy", false, "line 7"},
		{open, with(rootTask, func(v *dc.Delegation) { v.Parents = []string{"web"} }), "write auth", false, "line 7"},
		{open, task(0, "x"), "admin nodes", false, "not a task"},
		{enforce, rootTask, "admin nodes", false, "not a task"},
		{enforce, local(0), "read data", false, "not logged in"},
		{enforce, local(0), "admin auth/ctl", false, "not logged in"},
		{enforce, dc.Principal{UID: bob, Node: 1}, "use /", false, "not logged in"},
		{enforce, anonymous, "read /", true, "everybody"},
		{enforce, anonymous, "read / below", false, "not logged in"},
		{enforce, anonymous, "read .dc/errors", true, "everybody"},
		{enforce, anonymous, "write auth/login", true, "everybody"},
		{enforce, anonymous, "read auth/ctl", true, "everybody"},
		{enforce, anonymous, "write auth/ctl", false, "not logged in"},
		{enforce, anonymous, "read auth/policy", false, "not logged in"},
		{enforce, web, "read data", true, "mode enforce"},
		{enforce, web, "admin nodes", false, "administrator"},
		{enforce, login(bob), "read auth/policy", false, "line 10"},
		{enforce, login(ada), "admin auth/policy", true, "administrator"},
		{enforce, login(ada), "admin nodes", true, "group admin"},
		{enforce, with(login(ada), func(v *dc.Delegation) { v.Worker = true }), "admin nodes", false, "worker"},
		{enforce, rootAsAda, "exec data/bin/x", true, "no rule"},
		{enforce, login(bob), "admin jobs/x", true, "line 9"},
		{enforce, login(bob), "admin nodes", false, "administrator"},
		{enforce, task(bob, "x"), "admin jobs/x", false, "not a task"},
		{enforce, task(ada, "x"), "admin auth", false, "line 10"},
		{enforce, task(eve, "x"), "read data", false, "disabled"},
		{enforce, task(bob, "web"), "write data/x", false, "line 7"},
		{enforce, task(bob, "web"), "write kv/x", true, "no rule"},
		{enforce, task(bob, "web"), "read kv/pay", false, "line 2"},
		{enforce, task(bob, "child", "web"), "write data/x", false, "line 7"},
		{enforce, login(bob, dc.Grant{Path: "data/a"}), "read data/a/b", true, "no rule"},
		{enforce, login(bob, dc.Grant{Path: "data/a"}), "write data/a/b", false, "--only"},
		{enforce, login(bob, dc.Grant{Path: "data/a", Write: true}), "read data/ab", false, "--only"},
		{enforce, login(ada, dc.Grant{Path: "data", Write: true}), "admin auth/ctl", false, "--only"},
	} {
		words := strings.Fields(c.request)
		d := c.rules.Decide(c.who, dc.Verb(words[0]), words[1], len(words) > 2)
		if d.Allow != c.allow || !strings.Contains(d.Why, c.why) {
			t.Errorf("uid %d %s %+v, %s: got %v, %q; want %v, %q",
				c.who.UID, c.who.Job, c.who.Via, c.request, d.Allow, d.Why, c.allow, c.why)
		}
	}
	if d := open.DecideGroup("staff", dc.VerbRead, "kv/pay/public"); !d.Allow || d.Rule.Line != 4 {
		t.Errorf("staff: %+v", d)
	}
	if d := open.DecideGroup("admin", dc.VerbRead, "kv/pay/public"); d.Allow || d.Rule.Line != 2 {
		t.Errorf("admin: %+v", d)
	}
}

func TestAllowingAllocatesNothing(t *testing.T) {
	r, p := compile(t, true, "deny group:all read /dc/kv\nallow user:bob read /dc/kv/a"), login(bob)
	if n := testing.AllocsPerRun(10, func() { r.Decide(p, dc.VerbRead, "kv/a/b", true) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestMaxPriority(t *testing.T) {
	open, enforce := compile(t, false, ""), compile(t, true, "")
	got := []int{
		(*Rules)(nil).MaxPriority(local(7)), open.MaxPriority(local(7)), open.MaxPriority(local(bob)),
		enforce.MaxPriority(login(bob)), enforce.MaxPriority(login(ada)), enforce.MaxPriority(task(7, "x")),
	}
	if diff := cmp.Diff(got, []int{100, 10, 100, 50, 100, 10}); diff != "" {
		t.Error(diff)
	}
}

func TestNarrowingNeverAllowsMore(t *testing.T) {
	paths := rapid.SampledFrom([]string{"", "kv", "kv/a", "kv/a/b", "kv/ab", "data", "auth", "auth/policy"})
	verbs := rapid.SampledFrom([]dc.Verb{dc.VerbRead, dc.VerbWrite, dc.VerbExec, dc.VerbAdmin})
	line := rapid.Custom(func(t *rapid.T) string {
		return fmt.Sprintf("%s %s %s /dc/%s", rapid.SampledFrom([]string{"allow", "deny"}).Draw(t, "verdict"),
			rapid.SampledFrom([]string{"user:bob", "group:staff", "group:all", "job:a", "job:b"}).Draw(t, "who"),
			verbs.Draw(t, "verb"), paths.Draw(t, "path"))
	})
	rapid.Check(t, func(rt *rapid.T) {
		text := strings.Join(rapid.SliceOfN(line, 0, 12).Draw(rt, "policy"), "\n")
		r := compile(t, rapid.Bool().Draw(rt, "enforce"), text)
		uid := rapid.SampledFrom([]uint32{ada, bob}).Draw(rt, "uid")
		verb, path := verbs.Draw(rt, "verb"), paths.Draw(rt, "path")
		grant := dc.Grant{Path: paths.Draw(rt, "grant"), Write: rapid.Bool().Draw(rt, "write")}
		allowed := func(p dc.Principal) bool { return r.Decide(p, verb, path, false).Allow }
		for _, pair := range [][2]dc.Principal{
			{login(uid, grant), login(uid)}, {task(uid, "a"), login(uid)}, {task(uid, "b", "a"), task(uid, "a")},
		} {
			p := pair[0]
			if allowed(p) && !allowed(pair[1]) {
				rt.Fatalf("%+v may, and %+v may not", p.Via, pair[1].Via)
			}
			if above := paths.Draw(rt, "above"); Within(path, above) && !allowed(p) {
				if verb != dc.VerbAdmin && r.Free(p, above) {
					rt.Fatalf("%+v is refused although it is free below %q", p.Via, above)
				}
				if r.Decide(p, verb, above, true).Allow {
					rt.Fatalf("%+v is refused although all below %q is allowed", p.Via, above)
				}
			}
		}
	})
}

func TestParse(t *testing.T) {
	got, err := Parse("\r\n# c\n deny user:7 read, exec \"/dc/data/a b*\" # why\r\nallow group:staff admin kv//t/",
		testNames)
	want := []Rule{
		{
			Line: 3, Text: `deny user:7 read, exec "/dc/data/a b*" # why`, Deny: true, UIDs: []uint32{7},
			Verbs: []dc.Verb{dc.VerbRead, dc.VerbExec}, Path: "data/a b*",
		},
		{
			Line: 4, Text: "allow group:staff admin kv//t/", UIDs: []uint32{ada, bob},
			Verbs: []dc.Verb{dc.VerbAdmin}, Path: "kv/t",
		},
	}
	if diff := cmp.Diff(got, want); err != nil || diff != "" {
		t.Error(err, diff)
	}
	for line, why := range map[string]string{
		"permit user:bob read /dc":       "expected allow|deny",
		"deny user:bob /dc":              "expected allow|deny",
		"deny bob read /dc":              "expected user:NAME",
		"deny job:Web read /dc":          "expected user:NAME",
		"deny user:carl read /dc":        "no user carl",
		"deny group:carl read /dc":       "no group carl",
		"deny user:bob reed /dc":         "unknown verb",
		"deny user:bob , /dc":            "no verb",
		"deny user:bob read /dc/kv/*":    "no patterns",
		"deny user:bob read /dc/kvv":     "not in a tree",
		"deny user:bob read /dc/kv/../x": "cannot contain",
		`deny user:bob read "/dc/kv`:     "not closed",
		`deny user:bob read "kv/\xff"`:   "UTF-8",
		"deny user:bob read /dc/kv/\xff": "UTF-8",
	} {
		_, err := Parse("# first\n"+line, testNames)
		if !errors.Is(err, dc.Invalid) || !strings.HasPrefix(err.Error(), "line 2: ") ||
			!strings.Contains(err.Error(), why) {
			t.Errorf("%q: got %v, want line 2 and %q", line, err, why)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("deny user:bob read,write /dc/kv/pay\nallow job:web exec \"data/a b\" # c")
	f.Fuzz(func(t *testing.T, text string) {
		rules, err := Parse(text, testNames)
		if err != nil {
			return
		}
		for _, rule := range rules {
			again, err := Parse(rule.Text, testNames)
			if rule.Line = 1; err != nil || !cmp.Equal(again, []Rule{rule}) {
				t.Errorf("%q parses to %+v, %v", rule.Text, again, err)
			}
		}
	})
}
