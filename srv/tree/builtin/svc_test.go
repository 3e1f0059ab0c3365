package builtin

import (
	"slices"
	"testing"

	"missingos/srv/tree"
)

type namedNodes struct {
	tree.Directory
	members []tree.Member
}

func (n namedNodes) Members() []tree.Member { return n.members }

func (n namedNodes) Named(name string) (tree.Member, bool) {
	if i := slices.IndexFunc(n.members, func(m tree.Member) bool { return m.Name == name }); i >= 0 {
		return n.members[i], true
	}
	return tree.Member{}, false
}

func TestANodeResolvesInAnyCase(t *testing.T) {
	nodes := namedNodes{members: []tree.Member{
		{Name: "Store4", Address: "s"}, {Name: "DB", Address: "upper"}, {Name: "db", Address: "lower"},
	}}
	for name, want := range map[string]string{
		"Store4": "s", "store4": "s", "STORE4": "s", "DB": "upper", "Db": "lower", "store": "",
	} {
		if got, ok := nodeAddress(nodes, name); got != want || ok != (want != "") {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
