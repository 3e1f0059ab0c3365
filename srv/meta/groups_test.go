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
