package survivor

import (
	"os"
	"path/filepath"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func TestRecoveredPolicyDecidesAsTheCompiledOne(t *testing.T) {
	rules := policy.MustNew(false, policyText(&dcpb.AuthRules{Rules: []*dcpb.AuthRule{
		{Line: 1, Deny: true, All: true, Verbs: []string{"read", "write"}, Path: "kv/a b"},
		{Line: 2, Uids: []uint32{1001, 1002}, Verbs: []string{"read"}, Path: "kv/a b"},
		{Line: 3, Deny: true, Job: "web", Verbs: []string{"read"}, Path: "kv"},
	}}, func(string) bool { return false }))
	for _, c := range []struct {
		who  dc.Principal
		want bool
	}{
		{dc.Principal{UID: 1001}, true},
		{dc.Principal{UID: 1002}, true},
		{dc.Principal{UID: 1003}, false},
		{dc.Principal{UID: 1001, Job: "web"}, false},
	} {
		c.who.Node, c.who.Via = 1, &dc.Delegation{Believed: true}
		if got := rules.Decide(c.who, dc.VerbRead, "kv/a b/row", false); got.Allow != c.want {
			t.Errorf("uid %d, job %q: got %+v, want %v", c.who.UID, c.who.Job, got, c.want)
		}
	}
}

func TestRecoveredPolicyStillDeniesAGroupThatIsStored(t *testing.T) {
	read := []string{"read"}
	got := policyText(&dcpb.AuthRules{Rules: []*dcpb.AuthRule{
		{Line: 1, Text: "deny group:staff read /dc/kv", Deny: true, Uids: []uint32{1}, Verbs: read, Path: "kv"},
		{Line: 2, Text: "deny group:lost read /dc/kv", Deny: true, Uids: []uint32{2}, Verbs: read, Path: "kv"},
		{Line: 3, Text: "allow group:staff read /dc/kv/a", Uids: []uint32{1}, Verbs: read, Path: "kv/a"},
	}}, func(group string) bool { return group == "staff" })
	const want = `deny group:staff read "/dc/kv"
deny user:1 read "/dc/kv"
deny user:2 read "/dc/kv"
allow user:1 read "/dc/kv/a"
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestDamagedRulesDoNotOpenARecoveredCluster(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "auth"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	if rules, err := savedRules(dir); err != nil || !rules.GetEnforce() {
		t.Errorf("got %v, %v; want mode enforce", rules, err)
	}
}

func TestAProtocolWhoseLatestSettingsAreLostIsOff(t *testing.T) {
	known := &dcpb.AuthRules{Protocols: []*dcpb.AuthProtocol{
		{Name: "same", Revision: 1, On: true}, {Name: "changed", Revision: 2, On: true},
	}}
	got := recoveredProtocols([]*command.MetaProtocol{
		{Name: "same", Revision: 1, On: true}, {Name: "changed", Revision: 1, On: true},
	}, known)
	if !got[0].On || got[1].On {
		t.Errorf("got %v, want that only the first is on", got)
	}
}
