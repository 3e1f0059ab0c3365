package recovery

import (
	"errors"
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
)

func TestALostAuthorityIsReplacedOnlyIfTheSurvivorsCanRotate(t *testing.T) {
	for _, c := range []struct {
		outcome     Outcome
		format, key string
		refused     bool
	}{
		{Lost, "0.12.0", "key", false},
		{Lost, "0.12.0", "", true},
		{Lost, "", "key", true},
		{MayLoseWrites, "", "", false},
	} {
		p := &Plan{
			members: map[dc.NodeID]*member{1: {}},
			known:   &dcpb.MetaMap{Nodes: []*dcpb.MetaMapNode{{Id: 1, KeyHash: []byte(c.key)}, {Id: 2}}},
			groups:  []*group{{MetaMapGroup: &dcpb.MetaMapGroup{Format: c.format}, outcome: c.outcome}},
		}
		if err := p.checkAuthority(); errors.Is(err, dc.Unsupported) != c.refused {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestTheMapFollowsMetaAfterAnInterruptedRecovery(t *testing.T) {
	metaOn := func(version, node uint64) *dcpb.MetaMap {
		return &dcpb.MetaMap{
			Version: version, Groups: []*dcpb.MetaMapGroup{{Id: 1, Version: version, Nodes: []uint64{node}}},
		}
	}
	p := &Plan{members: map[dc.NodeID]*member{1: {survey: &recoverypb.SurveyReply{Map: metaOn(5, 2)}}}}
	for stored, want := range map[uint64]uint64{4: 2, 6: 1} {
		if p.mergeMaps(metaOn(stored, 1)); !slices.Equal(p.known.Groups[0].Nodes, []uint64{want}) {
			t.Errorf("with a stored map of version %d, meta is on %v, want %d", stored, p.known.Groups[0].Nodes, want)
		}
	}
}
