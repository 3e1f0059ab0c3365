package extract

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/restorepb"
	"missingos/srv/restore"
)

// A trial compares salvages with the restore of a whole backup.
type trial struct {
	cluster
	whole facts
	parts map[string]facts // by the path that was restored
}

func newTrial(t *testing.T, d *destination) *trial {
	b := d.open(t, backup.Choice{Salvage: true})
	dir, _, lost := salvage(t, b, false)
	if len(lost) > 0 {
		t.Fatalf("a whole backup has lost %q", lost)
	}
	return &trial{cluster: clusterIn(t, b), whole: inspect(t, b, dir, lost), parts: map[string]facts{}}
}

// run salvages the cluster from a damaged destination, and then one tree, table or topic of a kind of group.
func (tr *trial) run(
	t *testing.T, whole, damaged *destination, kind string, random *rand.Rand,
) (reports, restore.Result) {
	b := damaged.open(t, backup.Choice{Salvage: true})
	dir, result, lost := salvage(t, b, random.IntN(2) == 0)
	t.Logf("%.600q", fmt.Sprint(lost))
	reported := maps.Clone(lost)
	inspect(t, b, dir, lost).compare(t, tr.whole, lost)
	if len(result.DamagedGroups) > 0 {
		b, err := backup.OpenBackup(t.Context(), damaged, damaged.identities, backup.Choice{})
		if err == nil {
			_, err = restore.RunRows(t.Context(), b, target(t.TempDir()), 1, new(atomic.Int64))
		}
		if err == nil || !strings.Contains(err.Error(), "--salvage") {
			t.Errorf("without --salvage: %v", err)
		}
	}
	tree := map[string]string{
		dc.KindKV: "/dc/kv", dc.KindMeta: "/dc/kv", dc.KindTopic: "/dc/topics", dc.KindData: "/dc/data",
	}[kind]
	var named, all []string
	for f := range tr.whole {
		if f.detail == "" && path.Dir(f.path) == tree {
			if all = append(all, f.path); slices.ContainsFunc(slices.Collect(maps.Keys(reported)), func(p string) bool {
				return strings.HasPrefix(p+"/", f.path+"/")
			}) {
				named = append(named, f.path)
			}
		}
	}
	for _, paths := range [][]string{named, all} {
		if slices.Sort(paths); len(paths) > 0 {
			tr.restorePart(t, whole, damaged, paths[random.IntN(len(paths))], reported)
		}
	}
	return reported, result
}

func (tr *trial) restorePart(t *testing.T, whole, damaged *destination, p string, ofCluster reports) {
	var err error
	if tr.parts[p] == nil {
		tr.parts[p], _, err = restorePart(t, whole, p, false)
		must(t, err)
	}
	got, lost, err := restorePart(t, damaged, p, true)
	if err != nil && (len(ofCluster) == 0 || !errors.Is(err, dc.Corrupt) || !strings.Contains(err.Error(), p)) {
		t.Fatalf("%s: %v", p, err)
	} else if err != nil {
		return
	}
	got.compare(t, tr.parts[p], lost)
	for subject := range lost {
		if ofCluster[subject] == "" && !strings.HasPrefix(p, "/dc/data") {
			t.Errorf("only the restore of %s reports %q", p, lost[subject])
		}
	}
	got, plain, err := restorePart(t, damaged, p, false)
	switch {
	case len(lost) == 0 && err == nil:
		got.compare(t, tr.parts[p], plain)
	case err != nil && !strings.Contains(err.Error(), "--salvage"), err == nil && len(plain) == 0:
		t.Errorf("%s without --salvage: %v", p, err)
	case len(lost) == 0 && !strings.HasPrefix(p, "/dc/data"): // the index of blocks is rebuilt only when salvaging
		t.Errorf("%s fails for damage that it does not need: %v", p, err)
	}
}

func restorePart(t *testing.T, d *destination, p string, salvage bool) (facts, reports, error) {
	b, err := backup.OpenBackup(t.Context(), d, d.identities, backup.Choice{Salvage: salvage, Part: true})
	if err != nil {
		return nil, nil, err
	}
	s, err := Open(b, t.TempDir(), noPhase)
	must(t, err)
	defer func() { must(t, s.Close()) }()
	daemon, to := &stagingDaemon{path: p, facts: facts{}}, filepath.Join(t.TempDir(), "to")
	var result Result
	switch path.Dir(p) {
	case "/dc/kv":
		result, err = s.Table(t.Context(), daemon, path.Base(p), "to")
	case "/dc/topics":
		result, err = s.Topic(t.Context(), daemon, path.Base(p), "to")
	default:
		if result, err = s.Files(t.Context(), path.Base(p), to); err == nil {
			must(t, filepath.WalkDir(to, func(name string, e fs.DirEntry, err error) error {
				var content []byte
				if err == nil && e.Type().IsRegular() {
					content, err = readStart(name)
				}
				daemon.facts.set(p+strings.TrimPrefix(name, to), "", content)
				return err
			}))
		}
	}
	lost := reports{}
	for _, f := range result.Lost {
		lost.add(f.Path, f.Problem)
	}
	for _, f := range result.FailedFiles {
		if strings.Contains(f.Problem, "--salvage") {
			lost.add(f.Path, f.Problem)
		}
	}
	for _, f := range result.SalvagedFiles {
		lost.add(f.Path, "has holes")
	}
	return daemon.facts, lost, err
}

// readStart spares the test the zeros of large sparse files.
func readStart(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, 8*dc.MiB))
}

// A stagingDaemon notes the rows or messages that it gets.
type stagingDaemon struct {
	restorepb.StagingClient
	path  string
	facts facts
}

type option = grpc.CallOption

func (*stagingDaemon) Begin(context.Context, *restorepb.BeginRequest, ...option) (*restorepb.Staged, error) {
	return &restorepb.Staged{}, nil
}

func (d *stagingDaemon) AddRows(
	_ context.Context, q *restorepb.AddRowsRequest, _ ...option,
) (*restorepb.AddRowsReply, error) {
	for _, r := range q.Rows {
		if !r.Row.Dir {
			d.facts.set(d.path, "row "+string(r.Key), r.Row.Value)
		}
	}
	return &restorepb.AddRowsReply{}, nil
}

func (d *stagingDaemon) AddMessages(
	_ context.Context, q *restorepb.AddMessagesRequest, _ ...option,
) (*restorepb.Empty, error) {
	for _, m := range q.Messages {
		d.facts.set(d.path, fmt.Sprint("message ", q.Partition, string(m)))
	}
	return &restorepb.Empty{}, nil
}

func (d *stagingDaemon) AddGroup(
	_ context.Context, q *restorepb.AddGroupRequest, _ ...option,
) (*restorepb.Notes, error) {
	d.facts.set(d.path, "group "+q.Name)
	return &restorepb.Notes{}, nil
}

func (*stagingDaemon) Configure(context.Context, *restorepb.ConfigureRequest, ...option) (*restorepb.Notes, error) {
	return &restorepb.Notes{}, nil
}

func (*stagingDaemon) Indexes(context.Context, *restorepb.Staged, ...option) (*restorepb.IndexesReply, error) {
	return &restorepb.IndexesReply{}, nil
}

func (*stagingDaemon) Publish(context.Context, *restorepb.PublishRequest, ...option) (*restorepb.Empty, error) {
	return &restorepb.Empty{}, nil
}

func (*stagingDaemon) Abandon(context.Context, *restorepb.Staged, ...option) (*restorepb.Empty, error) {
	return &restorepb.Empty{}, nil
}

// seeded returns a generator, whose seed is new with DC_LONG=1.
func seeded(t *testing.T) *rand.Rand {
	seed, err := strconv.ParseUint(os.Getenv("DC_SALVAGE_SEED"), 10, 64)
	if err != nil && os.Getenv("DC_LONG") == "1" {
		seed = rand.Uint64()
	}
	t.Logf("DC_SALVAGE_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// damageEach damages each file of a destination, in all three ways or in one, and salvages it.
func (tr *trial) damageEach(t *testing.T, d *destination, allWays bool, random *rand.Rand) {
	m := d.open(t, backup.Choice{}).Manifest
	kinds, isPack := map[string]string{}, map[string]bool{}
	for _, g := range m.Groups {
		for _, l := range g.Rows.Layers {
			for _, o := range slices.Concat(l.Edits, l.Rows) {
				kinds[o.Name] = g.Kind
			}
		}
	}
	for _, p := range m.Packs {
		isPack[p.Name] = true
	}
	names := slices.Collect(maps.Keys(d.objects))
	slices.SortFunc(names, func(a, b string) int { // the names of objects begin with a random number
		return cmp.Or(cmp.Compare(a[max(len(a)-8, 0):], b[max(len(b)-8, 0):]), len(d.objects[a])-len(d.objects[b]))
	})
	for i, name := range names {
		ways := []string{"flipped", "truncated", "missing"}
		if !allWays || strings.HasPrefix(name, "copies/") {
			ways = ways[i%3:][:1]
		}
		for _, way := range ways {
			random := rand.New(rand.NewPCG(random.Uint64(), 0))
			t.Run(fmt.Sprint(i, "-", kinds[name], "-", way), func(t *testing.T) {
				damaged, at := d.clone(), random.IntN(len(d.objects[name]))
				switch damaged.objects[name] = bytes.Clone(d.objects[name]); way {
				case "flipped":
					damaged.objects[name][at] ^= 1 << random.IntN(8)
				case "truncated":
					damaged.objects[name] = d.objects[name][:at]
				default:
					delete(damaged.objects, name)
				}
				if name == "backups/"+m.ID && !m.Copies && way != "flipped" {
					_, err := backup.OpenBackup(t.Context(), damaged, d.identities, backup.Choice{Salvage: true})
					if err == nil || !strings.Contains(err.Error(), "without its manifest") {
						t.Errorf("without a manifest: %v", err)
					}
					return
				}
				lost, result := tr.run(t, d, damaged, cmp.Or(kinds[name], dc.KindData), random)
				_, copied := d.objects["copies/"+strings.ReplaceAll(name, "/", "-")]
				if (copied || kinds[name] == "") && len(lost) > 0 || result.MissingBlocks > 0 && !isPack[name] {
					t.Errorf("damage to %s costs %d blocks and %q", name, result.MissingBlocks, lost)
				}
			})
		}
	}
}

func TestDamageToAnyObjectCostsOnlyWhatIsNamed(t *testing.T) {
	if testing.Short() {
		t.Skip("restores hundreds of backups")
	}
	layered := func(t *testing.T, release string, encrypted bool) (*trial, *destination) {
		tr := newTrial(t, recorded(t, release))
		middle := tr.earlier(func(_ dc.GroupID, i int, _ cut.Row) bool { return i%29 == 3 })
		oldest := middle.earlier(func(_ dc.GroupID, i int, _ cut.Row) bool { return i%17 == 1 })
		oldest.blocks = maps.Clone(tr.blocks)
		maps.DeleteFunc(oldest.blocks, func(id file.BlockID, _ []byte) bool { return id.Seq%2 == 0 })
		return tr, backUp(t, encrypted, oldest, middle, tr.cluster)
	}
	t.Run("encrypted", func(t *testing.T) {
		tr, d := layered(t, "0.15/cluster", true)
		tr.damageEach(t, d, true, seeded(t))
	})
	t.Run("plain without copies", func(t *testing.T) {
		tr, d := layered(t, spread, false)
		d.withoutRedundancy(t)
		tr.damageEach(t, d, os.Getenv("DC_LONG") == "1", seeded(t))
	})
}

func TestTheBackupsOfReleasesAreSalvaged(t *testing.T) {
	if testing.Short() {
		t.Skip("restores many backups")
	}
	for _, release := range []string{"0.12", "0.13", "0.14", "0.15"} {
		t.Run(release, func(t *testing.T) {
			d := recorded(t, release)
			newTrial(t, d).damageEach(t, d, os.Getenv("DC_LONG") == "1", seeded(t))
		})
	}
}

func kindOfRow(row cut.Row) string {
	if row.Key[0] == '!' {
		return string(row.Key[:2])
	}
	return string(bytes.TrimLeft(row.Key[:min(3, len(row.Key))], "\x00")[:1])
}

// withoutRows returns a backup that has lost some rows of a group. A frame holds rows of many kinds. To lose few, they
// are made a layer of their own.
func (tr *trial) withoutRows(t *testing.T, group dc.GroupID, lost func(int, cut.Row) bool) *destination {
	before := tr.earlier(func(id dc.GroupID, i int, row cut.Row) bool { return id == group && lost(i, row) })
	d := backUp(t, false, before, tr.cluster)
	d.withoutRedundancy(t)
	for _, stored := range d.open(t, backup.Choice{}).Groups {
		if stored.ID == group {
			delete(d.objects, stored.Rows.Layers[len(stored.Rows.Layers)-1].Rows[0].Name)
		}
	}
	return d
}

func TestEachKindOfRowCanBeLost(t *testing.T) {
	for _, release := range []string{"0.15", "0.15/cluster", spread} {
		whole := recorded(t, release)
		random, tr := seeded(t), newTrial(t, whole)
		for _, g := range tr.cut.Groups {
			rows := tr.rows[g.ID]
			for from, to := 0, 0; from < len(rows); from = to {
				for to < len(rows) && kindOfRow(rows[to]) == kindOfRow(rows[from]) {
					to++
				}
				random := rand.New(rand.NewPCG(random.Uint64(), 0))
				if testing.Short() && random.IntN(10) > 0 {
					continue
				}
				t.Run(strings.ReplaceAll(release+" "+g.Name+" "+kindOfRow(rows[from]), "/", "-"), func(t *testing.T) {
					start := from + random.IntN(to-from)
					end, other := start+1+random.IntN(to-start), random.IntN(2*len(rows))
					d := tr.withoutRows(t, g.ID, func(i int, _ cut.Row) bool {
						return start <= i && i < end || other <= i && i < other+1+len(rows)/10
					})
					tr.run(t, whole, d, g.Kind, random)
				})
			}
		}
	}
}

func TestALossIsReportedUnderEachNameOfAFile(t *testing.T) {
	whole := recorded(t, "0.15")
	tr := newTrial(t, whole)
	g := tr.cut.Groups[slices.IndexFunc(tr.cut.Groups, func(g cut.Group) bool { return g.Kind == dc.KindData })]
	d := tr.withoutRows(t, g.ID, func(_ int, row cut.Row) bool { return kindOfRow(row) == "X" }) // extended attributes
	lost, _ := tr.run(t, whole, d, g.Kind, rand.New(rand.NewPCG(0, 0)))
	for _, name := range []string{"/dc/data/home/small", "/dc/data/home/hard"} {
		if want := "has lost extended attributes\n"; lost[name] != want {
			t.Errorf("%s: got %q, want %q", name, lost[name], want)
		}
	}
}
