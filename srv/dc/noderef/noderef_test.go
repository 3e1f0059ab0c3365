package noderef

import (
	"errors"
	"testing"

	"missingos/srv/dc"
)

var nodes = []Node{
	{1, "n1", false},
	{2, "web", false},
	{3, "n3", true},
	{4, "n5", false},
	{5, "n4", false},
	{6, "n3", false},
	{7, "n8", true},
	{8, "db", false},
	{9, "n02", false},
}

func find(ref string) (Node, error) { return Find(ref, nodes, func(n Node) Node { return n }) }

func TestAReferenceMeansOneNodeOrIsRefused(t *testing.T) {
	for ref, want := range map[string]dc.NodeID{
		"n1": 1, "web": 2, "n2": 2, "n3": 6, "id=n3": 3, "name=n5": 4, "id=n5": 5, "name=n8": 7, "n02": 9,
	} {
		if n, err := find(ref); n.ID != want || err != nil {
			t.Errorf("%s: got %v, %v; want %s", ref, n, err, want)
		}
	}
	for ref, want := range map[string]dc.Kind{
		"n4": dc.Invalid, "n5": dc.Invalid, "n8": dc.Invalid,
		"": dc.NotFound, "n01": dc.NotFound, "name=n2": dc.NotFound, "id=web": dc.NotFound, "name=id=n1": dc.NotFound,
	} {
		if n, err := find(ref); !errors.Is(err, want) {
			t.Errorf("%s: got %v, %v; want %v", ref, n, err, want)
		}
	}
	for _, want := range nodes {
		if n, err := find(Name(want.ID, want.Name)); n != want && !want.Removed {
			t.Errorf("the name of %v gives %v, %v", want, n, err)
		}
	}
}

func FuzzFind(f *testing.F) {
	f.Add("name=n5")
	f.Add("n2")
	f.Fuzz(func(t *testing.T, ref string) {
		if n, err := find(ref); err == nil && n.Name != Bare(ref) && n.ID.String() != Bare(ref) {
			t.Errorf("%q gives %v", ref, n)
		}
	})
}
