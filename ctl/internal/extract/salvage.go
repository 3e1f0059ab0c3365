package extract

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

// A damagedGroup is one in whose rows a reading has met a gap.
type damagedGroup struct {
	gaps storage.Gaps
	rows storage.RowSource // that are left
}

var errGap = errors.New("rows are lost")

// importGroup has importRows import a group into dir. After damage it starts again, with the rows that are left.
// Whether the gaps matter is for the caller to find out.
func (s *Source) importGroup(
	ctx context.Context, g backup.Group, dir string, importRows func(storage.RowSource) error,
) (storage.Gaps, error) {
	if s.damaged[g.ID] == nil {
		err := importRows(func(put func(key []byte, meta byte, value []byte) error) error {
			return s.rows(ctx, g.ID, func(row cut.Row) error { return put(row.Key, row.Meta, row.Value) })
		})
		if err != errGap {
			return nil, err
		}
		d := new(damagedGroup)
		d.gaps, d.rows, err = storage.Salvage(s.gapped(ctx, g.ID))
		if err = cmp.Or(err, os.RemoveAll(dir)); err != nil {
			return nil, err
		}
		s.damaged[g.ID] = d
	}
	return s.damaged[g.ID].gaps, importRows(s.damaged[g.ID].rows)
}

func (s *Source) gapped(ctx context.Context, g dc.GroupID) storage.GappedSource {
	return func(put func(key []byte, meta byte, value []byte) error, gap func() error) error {
		return s.cached.SalvageRows(ctx, g, func(row cut.Row) error { return put(row.Key, row.Meta, row.Value) },
			func(error) error { return gap() })
	}
}

func (s *Source) gapsOf(g dc.GroupID) storage.Gaps {
	if d := s.damaged[g]; d != nil {
		return d.gaps
	}
	return nil
}

// reportLoss notes something that the restored thing lacks because rows are damaged.
func (s *Source) reportLoss(subject, problem string) {
	s.lost = append(s.lost, Failure{subject, problem})
}

// acceptLosses fails if something has been lost, unless the restore salvages.
func (s *Source) acceptLosses(ctx context.Context) error {
	if len(s.lost) == 0 || s.backup.Salvaging() {
		return nil
	}
	return dc.Errorf(dc.Corrupt, "", "", "backup %s has damaged rows: %q %s; --salvage restores the rest, and names "+
		"what is missing; %s", s.backup.ID, s.lost[0].Path, s.lost[0].Problem, s.backup.Alternative(ctx))
}

// unreachable is the error for something of which damage has left nothing to restore.
func (s *Source) unreachable(ctx context.Context, subject, problem string) error {
	return dc.Errorf(dc.Corrupt, "", "", "backup %s has damaged rows: %q %s; %s",
		s.backup.ID, subject, problem, s.backup.Alternative(ctx))
}

// editable returns the shards with the gaps that needed selects, and whether there are any.
func editable(shards []*shard, needed func(storage.Gaps) storage.Gaps) (groups []edit.Group, damaged bool) {
	for _, sh := range shards {
		gaps := needed(sh.gaps)
		groups = append(groups, edit.Group{Editor: sh.Editor, ID: sh.group.ID, Gaps: gaps})
		damaged = damaged || len(gaps) > 0
	}
	return groups, damaged
}

func firstError(shards []*shard) (err error) {
	for _, sh := range shards {
		err = cmp.Or(err, sh.Err())
	}
	return err
}

func pathOf(kind, name string) string {
	if kind == dc.KindTopic {
		return path.Join("/dc/topics", name)
	}
	return path.Join("/dc/kv", name)
}

// namelessPrefix and its id name a table or topic whose name is lost, as after `dcd restore --salvage`.
const namelessPrefix = "recovered-"

// salvageDescriptor finds a table or topic in a meta group that has gaps.
func (s *Source) salvageDescriptor(ctx context.Context, sh *shard, kind, name string) (*command.MetaDescriptor, error) {
	var d *command.MetaDescriptor
	var lost bool
	known := map[uint64]bool{}
	edit.Group{Editor: sh.Editor, Gaps: sh.gaps}.Pass(func(p *edit.Pass) {
		d, lost = meta.SalvageNamed(p, kind, name)
		for _, other := range meta.Descriptors(p, kind) {
			known[other.Id] = true
		}
	})
	id, _ := strconv.ParseUint(strings.TrimPrefix(name, namelessPrefix), 10, 64)
	if d == nil && strings.HasPrefix(name, namelessPrefix) && id != 0 && !known[id] {
		d, lost = &command.MetaDescriptor{Kind: kind, Name: name, Id: id, Mode: 0o700}, true
	}
	if err := sh.Err(); err != nil || d != nil && !lost {
		return d, err
	} else if !lost {
		return nil, s.notFound(kind + " " + name)
	}
	homes, err := s.homes(ctx, kind)
	if err != nil {
		return nil, err
	}
	if d != nil && homes[d.Id] != 0 {
		d.Group = uint64(homes[d.Id])
		s.reportLoss(pathOf(kind, name), "has lost its owner and mode; it is now root's, with mode 0700")
		return d, nil
	}
	problem := "is not among the names that are left"
	maps.DeleteFunc(homes, func(id uint64, _ dc.GroupID) bool { return known[id] })
	if ids := slices.Sorted(maps.Keys(homes)); len(ids) > 0 {
		problem += fmt.Sprintf("; --salvage restores those without a name as %sID, with the ids %v",
			pathOf(kind, namelessPrefix), ids)
	}
	return nil, s.unreachable(ctx, pathOf(kind, name), problem)
}

// homes finds all tables or topics by their records.
func (s *Source) homes(ctx context.Context, kind string) (map[uint64]dc.GroupID, error) {
	groupKind, record, list := dc.KindKV, kv.RecordRow, kv.TableIDs
	if kind == dc.KindTopic {
		groupKind, record, list = dc.KindTopic, topic.RecordRow, topic.TopicIDs
	}
	shards, err := s.load(ctx, "reading names", s.groupsOfKind(groupKind), machineRows(record))
	if err != nil {
		return nil, err
	}
	homes := map[uint64]dc.GroupID{}
	return homes, view(shards, func(states []storage.GroupState) error {
		for _, g := range states {
			maps.Copy(homes, list(g))
		}
		return nil
	})
}

func named(d *command.MetaDescriptor) map[uint64]edit.Named {
	return map[uint64]edit.Named{d.Id: {Path: pathOf(d.Kind, d.Name), Home: dc.GroupID(d.Group)}}
}

// salvage repairs the table in the shards that are loaded, if it has gaps there. It then loads all other kv groups,
// since a lost record may have named them.
func (t *table) salvage(ctx context.Context, d *command.MetaDescriptor) error {
	needed := func(gaps storage.Gaps) storage.Gaps { return kv.GapsFor(t.id, gaps) }
	if _, damaged := editable(t.shards, needed); !damaged {
		return nil
	}
	others := t.groups(func(g backup.Group) bool { return g.Kind == dc.KindKV && !t.loaded(g) })
	more, err := t.load(ctx, "reading rows", others, machineRows(kv.NeededFor(t.id)))
	if err != nil {
		return err
	}
	t.shards = append(t.shards, more...)
	groups, _ := editable(t.shards, needed)
	kv.SalvageRows(groups, named(d), dc.CounterFloor(t.backup.Time), t.reportLoss)
	return firstError(t.shards)
}

func (t *table) loaded(g backup.Group) bool {
	return slices.ContainsFunc(t.shards, func(sh *shard) bool { return sh.group.ID == g.ID })
}

// salvageTopic repairs the rows of a topic in the shards of all topic groups.
func (s *Source) salvageTopic(ctx context.Context, d *command.MetaDescriptor, shards []*shard) error {
	groups, damaged := editable(shards, func(gaps storage.Gaps) storage.Gaps { return topic.GapsFor(d.Id, gaps) })
	if damaged {
		topic.SalvageRows(groups, named(d), dc.CounterFloor(s.backup.Time), s.reportLoss)
	}
	return cmp.Or(firstError(shards), s.acceptLosses(ctx))
}
