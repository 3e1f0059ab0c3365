package recovery

import (
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
)

func TestTheLatestLocalVolumeOfANameIsRecordedOnce(t *testing.T) {
	storage.Changes(newReader(t.Context(), &group{}, nil), 0, func(tx storage.Tx) {
		for _, c := range []struct {
			ids           []uint64
			recorded, old []string
		}{
			{[]uint64{4, 5}, []string{"db/0/v on n1"}, []string{"volumes/4.* on n1"}},
			{[]uint64{5}, nil, nil},
			{[]uint64{5, 9}, []string{"db/0/v on n1"}, []string{"volumes/5.* on n1"}},
		} {
			survey := &recoverypb.SurveyReply{}
			for _, id := range c.ids {
				survey.Volumes = append(survey.Volumes, &work.LocalVolume{Id: id, JobName: "db", Name: "v"})
			}
			nodes := []*dcpb.MetaMapNode{{Id: 1, Name: "n1"}, {Id: 2, Name: "w", Worker: true}}
			p := &Plan{members: map[dc.NodeID]*member{1: {survey: survey}}, known: &dcpb.MetaMap{Nodes: nodes}}
			p.recordVolumes(tx)
			r := p.Report
			if !slices.Equal(r.Volumes, c.recorded) || !slices.Equal(r.OldVolumes, c.old) || r.UnaskedWorkers[0] != "w" {
				t.Errorf("with %d: %+v", c.ids, r)
			}
		}
	})
}
