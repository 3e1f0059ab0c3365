package recovery

import (
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

const testFloor = 1 << 50

func volume(id uint64, uid uint32, jobName string) *work.LocalVolume {
	return &work.LocalVolume{Id: id, Uid: uid, JobName: jobName, Name: "v"}
}

// recoverVolumes edits an empty jobs group for the survivor n1, the worker w, and further nodes.
func recoverVolumes(
	t *testing.T, own, worker *recoverypb.SurveyReply, more []*dcpb.MetaMapNode, check func(storage.Reader, Report),
) {
	nodes := append([]*dcpb.MetaMapNode{{Id: 1, Name: "n1"}, {Id: 2, Name: "w", Worker: true}}, more...)
	p := &Plan{
		self: 1, members: map[dc.NodeID]*member{1: {survey: own}}, workers: map[dc.NodeID]*recoverypb.SurveyReply{},
		known: &dcpb.MetaMap{Nodes: nodes},
	}
	for _, rec := range more {
		if rec.Name == "lost" {
			p.lost = map[dc.NodeID]*Node{dc.NodeID(rec.Id): {}}
		} else {
			p.members[dc.NodeID(rec.Id)] = &member{survey: &recoverypb.SurveyReply{}}
		}
	}
	if worker != nil {
		p.workers[2] = worker
	}
	storage.Changes(newReader(t.Context(), &group{}, nil), 0, func(tx storage.Tx) {
		p.recordVolumes(tx)
		p.recordDoubtfulVolumes(tx, testFloor, MayLoseWrites)
		check(tx, p.Report)
	})
}

func isHeld(r storage.Reader) bool {
	return job.RecordedVolume(r, &work.LocalVolume{JobName: work.RecoveryHold.Job, Name: work.RecoveryHold.Name}) != nil
}

func TestAWorkersWordMakesARecordButReplacesNone(t *testing.T) {
	survivor := &recoverypb.SurveyReply{Volumes: []*work.LocalVolume{volume(5, 0, "db")}}
	worker := &recoverypb.SurveyReply{Volumes: []*work.LocalVolume{
		volume(6, 7, "own"), volume(9, 0, "db"), volume(5, 0, "same-id"), volume(testFloor+1, 0, "future"),
		volume(10, 0, "two\nlines"), volume(11, 0, work.RecoveryHold.Job),
	}}
	recoverVolumes(t, survivor, worker, nil, func(r storage.Reader, report Report) {
		if !slices.Equal(report.WorkersVolumes, []string{"own/0/v@7 on w"}) ||
			!slices.Equal(report.DisputedVolumes, []string{"volumes/9.* on w"}) || !isHeld(r) {
			t.Errorf("%+v; held: %t", report, isHeld(r))
		}
		own, db := job.RecordedVolume(r, volume(0, 7, "own")), job.RecordedVolume(r, volume(0, 0, "db"))
		if own.GetNode() != 2 || own.GetState() != work.LocalVolume_MADE || db.GetNode() != 1 {
			t.Errorf("the records are %v and %v", own, db)
		}
	})
}

func TestANodeThatListsNoVolumesHoldsNewOnesBack(t *testing.T) {
	none := &recoverypb.SurveyReply{}
	recoverVolumes(t, none, nil, nil, func(r storage.Reader, report Report) {
		if !isHeld(r) || !slices.Equal(report.UnaskedWorkers, []string{"w"}) {
			t.Errorf("with a silent worker: %+v; held: %t", report, isHeld(r))
		}
	})
	old := []*dcpb.MetaMapNode{{Id: 3, Name: "old", Version: "0.14.0"}}
	recoverVolumes(t, none, none, old, func(r storage.Reader, report Report) {
		if !isHeld(r) || !slices.Equal(report.UnaskedMembers, []string{"old"}) {
			t.Errorf("with a survivor of 0.14: %+v; held: %t", report, isHeld(r))
		}
	})
}

func TestLostNodesHoldNewVolumesBackInAClusterThatHasSome(t *testing.T) {
	none, some := &recoverypb.SurveyReply{}, &recoverypb.SurveyReply{Volumes: []*work.LocalVolume{volume(5, 0, "db")}}
	lost := []*dcpb.MetaMapNode{{Id: 3, Name: "lost"}}
	for _, c := range []struct {
		own  *recoverypb.SurveyReply
		more []*dcpb.MetaMapNode
		held bool
	}{{some, lost, true}, {none, lost, false}, {some, nil, false}} {
		recoverVolumes(t, c.own, none, c.more, func(r storage.Reader, report Report) {
			if isHeld(r) != c.held || report.VolumesHeld != c.held {
				t.Errorf("with %v and %v: %+v; held: %t", c.own, c.more, report, isHeld(r))
			}
		})
	}
}

func TestAVolumeWithoutALabelOrAJobMayBeRoots(t *testing.T) {
	survivor := &recoverypb.SurveyReply{UnlabelledVolumes: []*work.LocalVolume{volume(5, 70, "db")}}
	recoverVolumes(t, survivor, &recoverypb.SurveyReply{}, nil, func(r storage.Reader, report Report) {
		users, roots := job.RecordedVolume(r, volume(0, 70, "db")), job.RecordedVolume(r, volume(0, 0, "db"))
		if users.GetId() != 5 || roots.GetState() != work.LocalVolume_MADE || len(report.UnownedVolumes) != 1 {
			t.Errorf("the records are %v and %v; %+v", users, roots, report)
		}
	})
}
