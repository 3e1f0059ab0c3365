package policy_test

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
)

func TestWhoMayUseAndChangeASecret(t *testing.T) {
	const owner, admin = 1, 2
	rules, err := policy.Parse(`allow user:3 read /dc/auth/secrets/db
allow user:4 read,write /dc/auth
allow user:5 write /dc/auth/secrets
allow user:6 admin /dc/auth/secrets
deny user:1 read,write /dc/auth/secrets/frozen
`, policy.Names{})
	if err != nil {
		t.Fatal(err)
	}
	rules = append(rules, policy.AdminRule([]uint32{admin}))
	for _, row := range []struct {
		enforce     bool
		user        uint32
		name        string
		use, change bool
	}{
		{true, owner, "db", true, true},
		{true, owner, "frozen", false, false},
		{true, admin, "db", true, true},
		{true, 3, "db", true, false},
		{true, 3, "db2", false, false},
		{true, 4, "db", false, false}, // a rule for a wider path gives no secrets away
		{true, 5, "db", false, true},
		{true, 6, "db", true, true},
		{true, 0, "db", false, false},
		{false, 0, "db", true, true},
		{false, 7, "db", false, false},
	} {
		r := policy.New(row.enforce, rules, nil)
		p := dc.Principal{UID: row.user, Via: &dc.Delegation{Subject: row.user, Login: 1, Believed: !row.enforce}}
		use, change := r.MayUseSecret(row.user, row.name, owner), r.MayChangeSecret(p, row.name, owner)
		if use.Allow != row.use || change.Allow != row.change {
			t.Errorf("%+v: got %q and %q", row, use.Why, change.Why)
		}
	}
}
