package page

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/metrics"
	"missingos/srv/proc"
)

// maxChecked is how many tables or topics one answer asks about, since the caller may be refused them all.
const maxChecked = 5 * pageRows

// Storage is what the view of the storage reads besides metrics.
type Storage interface {
	// Space describes /dc/data to any caller.
	Space(ctx context.Context) (file.Space, error)
	// MayEnter returns dc.Denied or dc.NotFound unless the modes let the caller enter a table or a topic.
	MayEnter(ctx context.Context, tree, name string) error
	// Volumes and LocalVolumes return a page of those that the caller may see.
	Volumes(ctx context.Context, from uint64) ([]*work.Volume, error)
	LocalVolumes(ctx context.Context, from uint64) ([]*work.LocalVolume, error)
}

// mayRead asks the policy about a path below /dc. The user has not asked for that path, so no refusal is audited.
func (p *page) mayRead(ctx context.Context, path string) bool {
	who, _ := dc.PrincipalOf(ctx)
	return p.Rules == nil || p.Rules().Decide(who, dc.VerbRead, path, false).Allow
}

func errHidden(path string) error {
	return dc.Errorf(dc.Denied, "", "", "the policy does not let you read /dc/%s", path)
}

// samples calls each with the labels and the present value of every series of the metrics that a pattern names.
func (p *page) samples(ctx context.Context, names string, each func(map[string]string, float64)) (missing, error) {
	if !p.mayRead(ctx, "metrics/query") {
		return missing{}, errHidden("metrics/query")
	}
	result, err := p.Metrics.Query(ctx, metrics.Query{Expr: `{__name__=~"` + names + `"}`})
	for _, s := range result.Series {
		each(s.Labels, s.Points[0].Value)
	}
	return missingOf(result.Missing), err
}

const nameLabel = "__name__"

type treeRow struct {
	Tree  string  `json:"tree"`
	Bytes float64 `json:"bytes"`
	Items float64 `json:"items"` // files, rows or messages
	Free  *int64  `json:"free,omitempty"`
	// Partial says that some group of /dc/data did not answer.
	Partial bool `json:"partial,omitempty"`
	// Unknown says that there are no figures, because they did not come in time.
	Unknown bool `json:"unknown,omitempty"`
}

type space struct {
	Trees []treeRow `json:"trees"`
	// BackupMs is the time of the last backup. It is 0 if there is none, and nil if the caller may not know.
	BackupMs *int64  `json:"backup"`
	AgeMs    int64   `json:"age"` // of that backup
	Missing  missing `json:"missing"`
	// Hidden says that the policy hides the metrics of some nodes, and with them those of the groups that they lead.
	Hidden bool `json:"hidden"`
}

// space sums up the trees that the caller may read.
func (p *page) space(ctx context.Context, _ url.Values) (s space, err error) {
	s.Trees = []treeRow{}
	if p.mayRead(ctx, "data/.dc/stat") {
		asking, cancel := context.WithTimeout(ctx, quorumTimeout)
		defer cancel()
		data, err := p.Storage.Space(asking)
		s.Trees = append(s.Trees, treeRow{
			Tree: "data", Bytes: float64(data.Used), Items: float64(data.Inodes), Free: &data.Free,
			Partial: data.Silent > 0, Unknown: err != nil,
		})
	}
	if !p.mayRead(ctx, "metrics/query") {
		return s, nil
	}
	who, _ := dc.PrincipalOf(ctx)
	s.Hidden = p.Rules != nil && !p.Rules().Decide(policy.Unnarrowed(who), dc.VerbRead, "metrics/nodes", true).Allow
	sums := map[string]*treeRow{"kv": {Tree: "kv"}, "topics": {Tree: "topics"}}
	const names = "dc_table_(rows|bytes)|dc_topic_(messages|bytes)|dc_backup_last_timestamp_seconds"
	s.Missing, err = p.samples(ctx, names, func(labels map[string]string, value float64) {
		tree, name := "kv", labels["table"]
		if name == "" {
			tree, name = "topics", labels["topic"]
		}
		switch {
		case name == "":
			if ms := int64(value * 1000); s.BackupMs == nil || ms > *s.BackupMs {
				s.BackupMs, s.AgeMs = &ms, max(p.Now().UnixMilli()-ms, 0)
			}
		case !p.mayRead(ctx, tree+"/"+name+"/.dc/stat"):
		case strings.HasSuffix(labels[nameLabel], "_bytes"):
			sums[tree].Bytes += value
		default:
			sums[tree].Items += value
		}
	})
	for _, tree := range []string{"kv", "topics"} {
		if p.mayRead(ctx, tree) {
			s.Trees = append(s.Trees, *sums[tree])
		}
	}
	return s, err
}

type diskRow struct {
	Node   string  `json:"node"`
	Dir    string  `json:"dir"`
	Failed bool    `json:"failed"`
	Size   float64 `json:"size"`
	Used   float64 `json:"used"`
	Free   float64 `json:"free"`
}

// A rowList is the first rows that match a search.
type rowList[T any] struct {
	Rows    []T     `json:"rows"`
	More    bool    `json:"more"`
	Missing missing `json:"missing"`
}

// disks lists the disks that hold blocks and match every word of q. Those that have failed come first.
func (p *page) disks(ctx context.Context, q url.Values) (list rowList[diskRow], err error) {
	const names = "dc_store_(failed|(size|used|free)_bytes)"
	disks, words := map[[2]string]diskRow{}, searchWords(q)
	list.Missing, err = p.samples(ctx, names, func(labels map[string]string, value float64) {
		key := [2]string{labels["node"], labels["dir"]}
		d := disks[key]
		switch d.Node, d.Dir = key[0], key[1]; labels[nameLabel] {
		case "dc_store_failed":
			d.Failed = value != 0
		case "dc_store_size_bytes":
			d.Size = value
		case "dc_store_used_bytes":
			d.Used = value
		case "dc_store_free_bytes":
			d.Free = value
		}
		if d.Dir != "" && matches(words, key[:]) {
			disks[key] = d
		}
	})
	working := func(d diskRow) int { return slices.Index([]bool{d.Failed, true}, true) }
	rows := slices.SortedFunc(maps.Values(disks), func(a, b diskRow) int {
		return cmp.Or(working(a)-working(b), proc.CompareNames(a.Node, b.Node), cmp.Compare(a.Dir, b.Dir))
	})
	list.Rows, list.More = first(rows, pageRows), len(rows) > pageRows
	return list, err
}

// A storeRow is a table or a topic.
type storeRow struct {
	Name   string     `json:"name"`
	Items  float64    `json:"items"` // rows or messages
	Bytes  float64    `json:"bytes"`
	Groups []groupLag `json:"groups"` // the first few, by their lag
	More   int        `json:"more"`   // groups

	lags map[string]float64
}

type groupLag struct {
	Name string  `json:"name"`
	Lag  float64 `json:"lag"`
}

func (p *page) tables(ctx context.Context, q url.Values) (rowList[storeRow], error) {
	return p.stores(ctx, q, "kv", "table", "dc_table_(rows|bytes)")
}

func (p *page) topics(ctx context.Context, q url.Values) (rowList[storeRow], error) {
	return p.stores(ctx, q, "topics", "topic", "dc_topic_(messages|bytes|lag)")
}

// stores lists the largest tables or topics that match every word of q, and whose file .dc/stat the caller may read.
// The figures are metrics, which the leaders have gathered anyway.
func (p *page) stores(
	ctx context.Context, q url.Values, tree, label, names string,
) (list rowList[storeRow], err error) {
	if !p.mayRead(ctx, tree) {
		return list, errHidden(tree)
	}
	byName, words := map[string]*storeRow{}, searchWords(q)
	list.Missing, err = p.samples(ctx, names, func(labels map[string]string, value float64) {
		name, group := labels[label], labels["consumer_group"]
		if !matches(words, []string{name}) || !p.mayRead(ctx, tree+"/"+name+"/.dc/stat") {
			return
		}
		if byName[name] == nil {
			byName[name] = &storeRow{Name: name, lags: map[string]float64{}}
		}
		switch row := byName[name]; {
		case group != "":
			if p.mayRead(ctx, tree+"/"+name+"/groups/"+group+"/lag") {
				row.lags[group] += value
			}
		case strings.HasSuffix(labels[nameLabel], "_bytes"):
			row.Bytes += value
		default:
			row.Items += value
		}
	})
	if err != nil {
		return list, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*quorumTimeout)
	defer cancel()
	list.Rows = []storeRow{}
	for i, row := range slices.SortedFunc(maps.Values(byName), func(a, b *storeRow) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Name, b.Name))
	}) {
		if list.More = len(list.Rows) == pageRows || i == maxChecked; list.More {
			break
		}
		if err := p.Storage.MayEnter(ctx, tree, row.Name); err == nil {
			list.Rows = append(list.Rows, row.withGroups())
		} else if !errors.Is(err, dc.Denied) && !errors.Is(err, dc.NotFound) {
			return list, explainQuorum(err, label+"s")
		}
	}
	return list, nil
}

func (r storeRow) withGroups() storeRow {
	for name, lag := range r.lags {
		r.Groups = append(r.Groups, groupLag{name, lag})
	}
	slices.SortFunc(r.Groups, func(a, b groupLag) int {
		return cmp.Or(cmp.Compare(b.Lag, a.Lag), cmp.Compare(a.Name, b.Name))
	})
	r.Groups, r.More = first(r.Groups, maxNames), max(len(r.Groups)-maxNames, 0)
	return r
}

func explainQuorum(err error, what string) error {
	if dc.KindOf(err) == dc.Unavailable {
		return dc.Errorf(dc.Unavailable, "", "", "the list of %s needs a quorum, and no leader answered in time", what)
	}
	return err
}

type volumeRow struct {
	Type  string `json:"type"`
	State string `json:"state"`
	Name  string `json:"name"`
	Job   string `json:"job"`
	Task  uint32 `json:"task"`
	Node  string `json:"node"`
	// OwnerName is set for a local volume.
	OwnerName string `json:"ownerName"`
}

// volumes lists the first lines of /dc/jobs/.dc/volumes that match every word of q.
func (p *page) volumes(ctx context.Context, q url.Values) (list rowList[volumeRow], _ error) {
	const path = "jobs/.dc/volumes"
	if !p.mayRead(ctx, path) {
		return list, errHidden(path)
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	var rows []volumeRow
	words, scanned := searchWords(q), 0
	type pager func(ctx context.Context, from uint64) (rows []volumeRow, next uint64, _ error)
	for _, read := range []pager{p.localVolumes, p.exclusiveVolumes, p.diskVolumes} {
		for from := uint64(0); !list.More; {
			found, next, err := read(ctx, from)
			if err != nil {
				return list, explainQuorum(err, "volumes")
			} else if len(found) == 0 {
				break
			}
			from, scanned = next, scanned+len(found)
			rows = append(rows, slices.DeleteFunc(found, func(v volumeRow) bool {
				return !matches(words, []string{v.Type, v.State, v.Name, v.Job, v.Node})
			})...)
			list.More = len(rows) > pageRows || scanned >= maxJobsScanned
		}
	}
	list.Rows = first(rows, pageRows)
	return list, nil
}

func (p *page) localVolumes(ctx context.Context, from uint64) (rows []volumeRow, next uint64, _ error) {
	who, _ := dc.PrincipalOf(ctx)
	volumes, err := p.Storage.LocalVolumes(ctx, from)
	users := p.userNames(ctx)
	for _, v := range volumes {
		row := volumeRow{"local", v.Status, v.Label(who.UID), v.JobName, v.Task, v.NodeName, users.owner(v.Uid)}
		rows, next = append(rows, row), v.Id+1
	}
	return rows, next, err
}

func (p *page) exclusiveVolumes(ctx context.Context, from uint64) (rows []volumeRow, next uint64, _ error) {
	volumes, err := p.Storage.Volumes(ctx, from)
	rows, next = heldVolumeRows("exclusive", volumes)
	return rows, next, err
}

// A diskLister is a Storage that also lists the volumes that are disks.
type diskLister interface {
	Disks(ctx context.Context, from uint64) ([]*work.Volume, error)
}

func (p *page) diskVolumes(ctx context.Context, from uint64) (rows []volumeRow, next uint64, _ error) {
	lister, ok := p.Storage.(diskLister)
	if !ok {
		return nil, 0, nil
	}
	volumes, err := lister.Disks(ctx, from)
	rows, next = heldVolumeRows("disk", volumes)
	return rows, next, err
}

func heldVolumeRows(kind string, volumes []*work.Volume) (rows []volumeRow, next uint64) {
	for _, v := range volumes {
		state := "free"
		if v.Held {
			state = "held"
		}
		rows, next = append(rows, volumeRow{kind, state, string(v.Path), v.JobName, v.Task, v.Node, ""}), v.Ino+1
	}
	return rows, next
}
