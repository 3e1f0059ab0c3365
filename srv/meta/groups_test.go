package meta

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestANewLeaderDoesNotCountNodesForDataGroupsBeforeItHasHeardThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, _ := start(t, Config{})
		ask := func() (*dcpb.MetaGroupsReply, error) {
			return dcpb.NewMetaClient(o.Local).DataGroups(t.Context(), &dcpb.MetaGroupsRequest{Header: &dcpb.Header{Principal: &dcpb.Principal{Node: 1}}})
		}
		time.Sleep(time.Second)
		if out, err := ask(); !errors.Is(err, dc.Unavailable) {
			t.Errorf("at first: got %v, %v, want %v", out, err, dc.Unavailable)
		}
		time.Sleep(downAfter)
		if out, err := ask(); err != nil || out.Nodes != 0 {
			t.Errorf("when the node is known to be down: got %v, %v", out, err)
		}
	})
}

func TestOnlyDataGroupsMayOutnumberTheNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 2)
		q := &dcpb.MetaGroupsRequest{Header: &dcpb.Header{Principal: &dcpb.Principal{Node: 1}}, Want: 3}
		_, dataErr := dcpb.NewMetaClient(f.Local).DataGroups(t.Context(), q)
		_, kvErr := dcpb.NewMetaClient(f.Local).KVGroups(t.Context(), q)
		if err := errors.Join(dataErr, kvErr); err != nil {
			t.Fatal(err)
		}
		f.watch(t.Context(), t, func(m *dcpb.MetaMap) bool {
			counts := map[string]int{}
			for _, g := range m.Groups {
				counts[g.Kind]++
			}
			if counts[dc.KindData] != 3 || counts[dc.KindKV] != 2 {
				t.Errorf("the groups are %v, want 3 for data and 2 for tables", counts)
			}
			return true
		})
	})
}
