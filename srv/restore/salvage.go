package restore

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
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/data"
	"missingos/storage/machine/job"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/lock"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

const (
	kindTable       = "table"
	defaultReplicas = 3
)

// Options are those of [Salvage].
type Options struct {
	ReserveBytes uint64
	DeferBlocks  bool          // as in [RunRows]
	Done         *atomic.Int64 // as in [Run]
	// Report is told of each thing that the backup has lost, as it is found.
	Report func(subject, problem string)
}

// Salvage is [Run] for a backup that is [backup.Backup.Salvaging]. It does without damaged rows, and repairs the states
// around them. Run and RunRows do without damaged blocks only, since they cannot tell anybody what else is missing.
func Salvage(ctx context.Context, b *backup.Backup, t Target, o Options) (Result, error) {
	r := &restorer{backup: b, target: t, done: o.Done, deferBlocks: o.DeferBlocks, gaps: map[dc.GroupID]storage.Gaps{}}
	r.report = func(subject, problem string) {
		r.result.Losses++
		o.Report(subject, problem)
	}
	r.readClock()
	for _, g := range b.Groups {
		if err := r.importRest(ctx, g); err != nil {
			return Result{}, err
		}
	}
	if len(r.gaps) > 0 {
		if err := r.repair(ctx); err != nil {
			return Result{}, fmt.Errorf("salvage backup %s: %w; %s", b.ID, err, b.Alternative(ctx))
		}
	}
	r.imported = true
	return r.run(ctx, o.ReserveBytes)
}

// importRest imports what is left of a group. It reads a damaged one three times.
func (r *restorer) importRest(ctx context.Context, g backup.Group) error {
	errGap, before := errors.New("rows are lost"), r.done.Load()
	source := func(put func(key []byte, meta byte, value []byte) error, gap func() error) error {
		r.done.Store(before)
		return r.backup.SalvageRows(ctx, g.ID, func(row cut.Row) error {
			r.done.Add(int64(len(row.Key) + len(row.Value)))
			return put(row.Key, row.Meta, row.Value)
		}, func(error) error { return gap() })
	}
	err := r.importRows(ctx, g, func(put func(key []byte, meta byte, value []byte) error) error {
		return source(put, func() error { return errGap })
	})
	if err != errGap {
		return err
	}
	gaps, rows, err := storage.Salvage(source)
	if err = cmp.Or(err, os.RemoveAll(r.target.ShardDir(g.ID))); err != nil {
		return err
	}
	r.gaps[g.ID], r.result.DamagedGroups = gaps, append(r.result.DamagedGroups, g.Name)
	return r.importRows(ctx, g, rows)
}

// repair goes through the kinds of groups, first meta for the names of tables and topics, and jobs for the volumes.
func (r *restorer) repair(ctx context.Context) error {
	names, err := r.repairMeta(ctx)
	floor := r.result.Floor
	if err == nil {
		err = r.withGroups(ctx, dc.KindJobs, func(all []edit.Group) {
			for _, g := range all { // at most one
				r.lostSources, r.lostLocals = job.Salvage(g, floor, r.report)
				g.View(func(rd storage.Reader) { r.volumes = newVolumeGuard(rd) })
			}
		})
	}
	for _, step := range []struct {
		kind   string
		repair func([]edit.Group)
	}{
		{dc.KindData, func(all []edit.Group) { r.repairFiles(ctx, all) }},
		{dc.KindKV, func(all []edit.Group) { kv.Salvage(all, names[kindTable], floor, r.report) }},
		{dc.KindTopic, func(all []edit.Group) { topic.Salvage(all, names[dc.KindTopic], floor, r.report) }},
		{dc.KindLock, func(all []edit.Group) { lock.Salvage(all[0], floor, r.report) }},
	} {
		damaged := func(g backup.Group) bool { return g.Kind == step.kind && r.gaps[g.ID] != nil }
		if err == nil && slices.ContainsFunc(r.backup.Groups, damaged) {
			err = r.withGroups(ctx, step.kind, step.repair)
		}
	}
	return err
}

// withGroups opens all groups of a kind, in the order of the numbers in their names.
func (r *restorer) withGroups(ctx context.Context, kind string, use func([]edit.Group)) (err error) {
	groups := slices.DeleteFunc(slices.Clone(r.backup.Groups), func(g backup.Group) bool { return g.Kind != kind })
	number := func(g backup.Group) int {
		n, _ := strconv.Atoi(strings.TrimPrefix(g.Name, kind+"/"))
		return n
	}
	slices.SortStableFunc(groups, func(a, b backup.Group) int { return number(a) - number(b) })
	var open []edit.Group
	defer func() {
		for _, g := range open {
			err = cmp.Or(err, g.Close())
		}
	}()
	for _, g := range groups {
		e, err := edit.Open(r.target.ShardDir(g.ID), r.now.UnixMilli())
		if err != nil {
			return err
		}
		e.StopWith(ctx)
		open = append(open, edit.Group{Editor: e, ID: g.ID, Gaps: r.gaps[g.ID]})
	}
	use(open)
	return nil
}

func (r *restorer) repairFiles(ctx context.Context, all []edit.Group) {
	errEnough := errors.New("no more blocks are needed")
	sizes := func(yield func(file.BlockID, int) bool) {
		err := r.backup.BlockList(ctx, func(id file.BlockID, size int) error {
			if !yield(id, size) {
				return errEnough
			}
			return nil
		})
		if !errors.Is(err, errEnough) {
			all[0].Fail(err)
		}
	}
	data.Salvage(all, sizes, r.now.UnixNano(), r.result.Floor, func(subject, problem string) {
		if r.volumes != nil {
			r.volumes.note(subject, problem)
		}
		r.report(subject, problem)
	})
}

// repairMeta returns the tables and topics, by the kinds and ids of their descriptors.
func (r *restorer) repairMeta(ctx context.Context) (map[string]map[uint64]edit.Named, error) {
	rest := meta.Remainder{Homes: map[string]map[uint64]dc.GroupID{kindTable: {}, dc.KindTopic: {}}, Path: pathOf}
	for _, g := range r.backup.Groups {
		rest.Groups = append(rest.Groups,
			&command.MetaGroup{Id: uint64(g.ID), Name: g.Name, Kind: g.Kind, Want: defaultReplicas})
	}
	find := func(kind string, homes map[uint64]dc.GroupID, list func(storage.GroupState) map[uint64]dc.GroupID) error {
		if r.gaps[dc.MetaGroup] == nil {
			return nil
		}
		return r.withGroups(ctx, kind, func(all []edit.Group) {
			for _, g := range all {
				g.View(func(rd storage.Reader) { maps.Copy(homes, list(storage.GroupState{Reader: rd, Group: g.ID})) })
			}
		})
	}
	err := cmp.Or(find(dc.KindKV, rest.Homes[kindTable], kv.TableIDs),
		find(dc.KindTopic, rest.Homes[dc.KindTopic], topic.TopicIDs))
	if err != nil {
		return nil, err
	}
	names := map[string]map[uint64]edit.Named{kindTable: {}, dc.KindTopic: {}}
	return names, r.withGroups(ctx, dc.KindMeta, func(all []edit.Group) {
		g := all[0]
		rest.LastNode = func() (last dc.NodeID) {
			g.Fail(r.backup.BlockList(ctx, func(id file.BlockID, _ int) error {
				last = max(last, dc.NodeID(id.Node))
				return nil
			}))
			return last
		}
		rest.Enforce = func(compiled []byte, version uint64) []byte {
			rules := &dcpb.AuthRules{}
			g.Fail(proto.Unmarshal(compiled, rules))
			rules.Version, rules.Enforce = version, true
			compiled, err := proto.Marshal(rules)
			g.Fail(err)
			return compiled
		}
		meta.Salvage(g, rest, r.result.Floor, r.report)
		g.View(func(rd storage.Reader) {
			for kind, named := range names {
				for _, d := range meta.Descriptors(rd, kind) {
					named[d.Id] = edit.Named{Path: pathOf(d), Home: dc.GroupID(d.Group)}
				}
			}
		})
	})
}

func pathOf(d *command.MetaDescriptor) string {
	tree := map[string]string{kindTable: "/dc/kv", dc.KindTopic: "/dc/topics"}[d.Kind]
	if entry := d.Trash.GetEntry(); entry != "" {
		return path.Join(tree, ".dc/trash", entry)
	}
	return path.Join(tree, d.Name)
}
