package restoring

import (
	"context"
	"errors"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dc/retry"
	"missingos/srv/tree"
)

const (
	stagedMode = 0o700
	// renamingTrash is the setting `trash` during the rename. No person would choose it, so it marks a table or topic
	// that has its name but perhaps not its owner.
	renamingTrash  = 24*time.Hour + time.Millisecond
	publishTimeout = time.Minute
)

// Staging serves `dcctl backup restore` for tables and topics. The admin socket has checked who calls it.
type Staging struct {
	restorepb.UnimplementedStagingServer
	env    *tree.Env
	tables *client.KV
	topics *client.Topics
}

// NewStaging makes a node's Staging.
func NewStaging(env *tree.Env, tables *client.KV, topics *client.Topics) *Staging {
	return &Staging{env: env, tables: tables, topics: topics}
}

// A kind is what tables and topics have in common.
type kind struct {
	name          string
	find          func(ctx context.Context, name string) (client.Descriptor, error)
	create        func(ctx context.Context, name string, mode uint32) (client.Descriptor, error)
	drop          func(ctx context.Context, d client.Descriptor, onlyIfEmpty bool) error
	safeguards    func(context.Context, client.Descriptor) (client.Safeguards, error)
	setSafeguards func(context.Context, client.Descriptor, client.SafeguardChange) error
	setPerm       func(ctx context.Context, d client.Descriptor, mode, uid, gid *uint32) error
	trash         *client.Dropped
}

func (s *Staging) kind(topic bool) kind {
	if topic {
		return kind{
			name: dc.KindTopic, create: s.topics.Create, drop: s.topics.Drop, setSafeguards: s.topics.SetSafeguards,
			setPerm: s.topics.SetPerm, trash: s.topics.Trash(), find: s.finder(dc.KindTopic),
			safeguards: func(ctx context.Context, d client.Descriptor) (client.Safeguards, error) {
				settings, err := s.topics.Settings(ctx, d)
				return settings.Safeguards, err
			},
		}
	}
	return kind{
		name: "table", create: s.tables.CreateTable, drop: s.tables.DropTable, setSafeguards: s.tables.SetSafeguards,
		trash: s.tables.Trash(), find: s.finder("table"),
		setPerm: func(ctx context.Context, d client.Descriptor, mode, uid, gid *uint32) error {
			_, err := s.tables.SetTablePerm(ctx, d, mode, uid, gid)
			return err
		},
		safeguards: func(ctx context.Context, d client.Descriptor) (client.Safeguards, error) {
			stat, err := s.tables.TableStat(ctx, d)
			return stat.Safeguards, err
		},
	}
}

// finder looks names up without the cache.
func (s *Staging) finder(kind string) func(context.Context, string) (client.Descriptor, error) {
	return func(ctx context.Context, name string) (client.Descriptor, error) {
		s.env.Meta.Forget(kind, name)
		return s.env.Meta.Descriptor(ctx, kind, name)
	}
}

// staged finds what Begin has made, unless a later restore to the same name has replaced it.
func (s *Staging) staged(ctx context.Context, staged *restorepb.Staged) (client.Descriptor, error) {
	k := s.kind(staged.GetTopic())
	d, err := k.find(ctx, restorepb.StagingName(staged.GetName()))
	if errors.Is(err, dc.NotFound) || err == nil && d.ID != staged.GetId() {
		err = dc.Errorf(dc.Stale, "restore", staged.GetName(),
			"the unfinished %s was dropped, perhaps by another restore to the same name", k.name)
	}
	return d, err
}

// Begin implements restorepb.StagingServer.
func (s *Staging) Begin(ctx context.Context, req *restorepb.BeginRequest) (*restorepb.Staged, error) {
	k, staging := s.kind(req.GetTopic() != nil), restorepb.StagingName(req.Name)
	if err := checkFree(ctx, k, req.Name); err != nil {
		return nil, err
	}
	if err := s.dropLeftovers(ctx, k, staging); err != nil {
		return nil, err
	}
	d, err := k.create(ctx, staging, stagedMode)
	if err != nil {
		return nil, err
	}
	if req.GetTopic() != nil {
		err = s.shapeTopic(ctx, d, req.GetTopic())
	} else {
		err = s.shapeTable(ctx, d, req)
	}
	if err != nil {
		return nil, errors.Join(err, discard(ctx, k, d))
	}
	return &restorepb.Staged{Topic: req.GetTopic() != nil, Name: req.Name, Id: d.ID}, nil
}

// checkFree fails if a name is taken. What an interrupted Publish has left under it goes to the trash. A name whose
// table or topic is not found is waited for: that one is being dropped, or is leaving the trash.
func checkFree(ctx context.Context, k kind, name string) error {
	for began := time.Now(); time.Since(began) < dc.OpTimeout && ctx.Err() == nil; retry.Sleep(ctx, pollEvery) {
		d, err := k.find(ctx, name)
		if err != nil {
			return ignoreNotFound(err)
		}
		switch guards, err := k.safeguards(ctx, d); {
		case errors.Is(err, dc.NotFound):
		case err != nil:
			return err
		case guards.Trash == renamingTrash && d.UID == 0 && d.Mode&0o777 == stagedMode:
			return ignoreNotFound(k.drop(ctx, d, false))
		default:
			return dc.Errorf(dc.Exists, "restore", name,
				"there is a %s of that name; choose another with --to", k.name)
		}
	}
	return dc.Errorf(dc.Busy, "restore", name,
		"a %s of that name is being dropped or taken out of the trash; try again", k.name)
}

func (s *Staging) dropLeftovers(ctx context.Context, k kind, staging string) error {
	d, err := k.find(ctx, staging)
	if err == nil {
		err = discard(ctx, k, d)
	}
	if ignoreNotFound(err) != nil {
		return err
	}
	entry, err := k.trash.Find(ctx, staging)
	if err == nil {
		err = k.trash.Delete(ctx, entry)
	}
	return ignoreNotFound(err)
}

// discard drops without the trash.
func discard(ctx context.Context, k kind, d client.Descriptor) error {
	if err := ignoreNotFound(setTrash(ctx, k, d, 0)); err != nil {
		return err
	}
	return ignoreNotFound(k.drop(ctx, d, false))
}

func setTrash(ctx context.Context, k kind, d client.Descriptor, keep time.Duration) error {
	return k.setSafeguards(ctx, d, client.SafeguardChange{Trash: &keep})
}

func ignoreNotFound(err error) error {
	if errors.Is(err, dc.NotFound) {
		return nil
	}
	return err
}

// Configure implements restorepb.StagingServer.
func (s *Staging) Configure(ctx context.Context, req *restorepb.ConfigureRequest) (*restorepb.Notes, error) {
	d, err := s.staged(ctx, req.Staged)
	if err != nil {
		return nil, err
	}
	guards := req.GetTable().GetSafeguards()
	if req.Staged.Topic {
		guards, err = req.GetTopic().GetSafeguards(), s.configureTopic(ctx, d, req.GetTopic())
	} else {
		err = s.configureTable(ctx, d, req.GetTable())
	}
	notes := &restorepb.Notes{}
	if err != nil || guards.GetQuotaBytes() == 0 {
		return notes, err
	}
	if !guards.QuotaByAdmin {
		notes.Notes = []string{"the quota now counts as an administrator's, so the owner cannot change it"}
	}
	return notes, s.kind(req.Staged.Topic).setSafeguards(ctx, d, client.SafeguardChange{QuotaBytes: &guards.QuotaBytes})
}

// Publish implements restorepb.StagingServer. A name can only be changed on the way out of the trash. The owner comes
// last, because the policy's rules for the final name do not cover the other.
func (s *Staging) Publish(ctx context.Context, req *restorepb.PublishRequest) (*restorepb.Empty, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), publishTimeout) // also if dcctl is killed
	defer cancel()
	d, err := s.staged(ctx, req.Staged)
	if err != nil {
		return nil, err
	}
	k := s.kind(req.Staged.Topic)
	if err := rename(ctx, k, d, req.Staged.Name); err != nil {
		return nil, err
	}
	d.Name = req.Staged.Name
	if err := k.setPerm(ctx, d, &req.Mode, &req.Uid, &req.Gid); err != nil {
		return nil, err
	}
	return &restorepb.Empty{}, untilFound(ctx, func() error { return setTrash(ctx, k, d, millis(req.TrashMs)) })
}

func rename(ctx context.Context, k kind, d client.Descriptor, name string) error {
	if err := setTrash(ctx, k, d, renamingTrash); err != nil {
		return err
	}
	if err := k.drop(ctx, d, false); err != nil {
		return err
	}
	var entry client.DroppedEntry
	err := untilFound(ctx, func() (err error) {
		if entry, err = k.trash.Find(ctx, d.Name); err == nil && entry.ID != d.ID {
			return dc.Errorf(dc.NotFound, "restore", name, "the %s has not reached the trash", k.name)
		}
		return err
	})
	if err != nil {
		return err
	}
	if err = k.trash.Restore(ctx, entry, name); errors.Is(err, dc.Exists) || errors.Is(err, dc.Invalid) {
		return errors.Join(err, k.trash.Delete(ctx, entry))
	}
	return err
}

// untilFound repeats a call while one group has not heard of another's change.
func untilFound(ctx context.Context, call func() error) error {
	for {
		if err := call(); !errors.Is(err, dc.NotFound) || !retry.Sleep(ctx, pollEvery) {
			return err
		}
	}
}

// Abandon implements restorepb.StagingServer.
func (s *Staging) Abandon(ctx context.Context, req *restorepb.Staged) (*restorepb.Empty, error) {
	d, err := s.staged(ctx, req)
	if err != nil {
		return nil, err
	}
	return &restorepb.Empty{}, discard(ctx, s.kind(req.Topic), d)
}

func millis[N int64 | uint64](ms N) time.Duration { return time.Duration(ms) * time.Millisecond }
