package page

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/metrics"
)

// stored answers a query of the view of the storage.
func (f *fake) stored(expr string) (r metrics.Result) {
	add := func(name string, value float64, pairs ...string) {
		labels := map[string]string{nameLabel: name}
		for i := 0; i < len(pairs); i += 2 {
			labels[pairs[i]] = pairs[i+1]
		}
		if regexp.MustCompile("^(" + strings.Split(expr, `"`)[1] + ")$").MatchString(name) {
			r.Series = append(r.Series, metrics.Series{Labels: labels, Points: []metrics.Point{{Value: value}}})
		}
	}
	for i := 1; i <= f.nodes; i++ {
		node := fmt.Sprint("n", i)
		add("dc_store_size_bytes", 900*dc.GiB, "node", node, "dir", "/var/lib/dc")
		add("dc_store_used_bytes", 500*dc.GiB, "node", node, "dir", "/var/lib/dc")
		add("dc_store_free_bytes", 300*dc.GiB, "node", node, "dir", "/var/lib/dc")
		add("dc_backup_last_timestamp_seconds", float64(i), "node", node)
	}
	add("dc_code_saved_bytes", 1, "group", "data/0", "code", "4+2")
	r.Missing = f.missing()
	add("dc_store_failed", 1, "node", "n3", "dir", hostile)
	for _, group := range []string{"0", "1"} {
		for i, name := range []string{"private", hostile, "large"} {
			add("dc_table_rows", 10, "table", name, "group", "kv/"+group)
			add("dc_table_bytes", float64(100*i), "table", name, "group", "kv/"+group)
		}
		add("dc_topic_messages", 5, "topic", hostile, "group", "topic/"+group)
		add("dc_topic_lag", 1, "topic", hostile, "group", "topic/"+group, "consumer_group", hostile)
		add("dc_topic_lag", 2, "topic", hostile, "group", "topic/"+group, "consumer_group", "slow")
	}
	return r
}

func (f *fake) Space(context.Context) (file.Space, error) {
	return file.Space{Used: 500 * dc.GiB, Free: 300 * dc.GiB, Inodes: 1234}, f.quorum()
}

func (f *fake) Blocks(context.Context) (*dcpb.DataCareReply, error) {
	return &dcpb.DataCareReply{Codes: []*dcpb.DataCodeStatus{{
		Code: "4+2", Blocks: 512, Bytes: 2 * dc.GiB, PieceBytes: 3 * dc.GiB, CopyBytes: 6 * dc.GiB,
		Spare: []uint64{0, 12, 500}, Short: 12, Obstacle: hostile,
	}}}, f.quorum()
}

func (f *fake) MayEnter(_ context.Context, _, name string) error {
	if name == "private" {
		return dc.Denied
	}
	return f.quorum()
}

func (f *fake) Volumes(_ context.Context, from uint64) ([]*work.Volume, error) {
	if from >= uint64(f.jobs) {
		return nil, nil
	}
	return []*work.Volume{{Ino: from, Path: fmt.Append(nil, hostile, from), JobName: hostile, Node: "n1"}}, f.quorum()
}

func (f *fake) LocalVolumes(context.Context, uint64) ([]*work.LocalVolume, error) { return nil, nil }

func TestStorageIsSummedSortedAndCut(t *testing.T) {
	f := &fake{nodes: 300, jobs: 300}
	h := Data(f.sources())
	for target, want := range map[string][]storeRow{
		"tables":       {{Name: "large", Items: 20, Bytes: 400}, {Name: hostile, Items: 20, Bytes: 200}},
		"tables?q=ARG": {{Name: "large", Items: 20, Bytes: 400}},
		"topics":       {{Name: hostile, Items: 10, Groups: []groupLag{{"slow", 4}, {hostile, 2}}}},
	} {
		got := get[rowList[storeRow]](t, h, target).Data.Rows
		if diff := cmp.Diff(got, want, cmpopts.IgnoreUnexported(storeRow{}), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", target, diff)
		}
	}
	disks := get[rowList[diskRow]](t, h, "disks").Data
	if len(disks.Rows) != pageRows || !disks.More || !disks.Rows[0].Failed || disks.Rows[2].Node != "n2" {
		t.Errorf("disks: %+v", disks.Rows[:3])
	}
	if volumes := get[rowList[volumeRow]](t, h, "volumes").Data; len(volumes.Rows) != pageRows || !volumes.More {
		t.Errorf("there are %d volumes, and more: %v", len(volumes.Rows), volumes.More)
	}
	if volumes := get[rowList[volumeRow]](t, h, "volumes?q=299").Data; len(volumes.Rows) != 1 || volumes.More {
		t.Errorf("the last volume: %+v", volumes)
	}
	s := get[space](t, h, "space").Data
	if *s.BackupMs != 300_000 || s.Trees[1] != (treeRow{Tree: "kv", Bytes: 600, Items: 60}) {
		t.Errorf("space: %+v", s)
	}
	if codes := *get[[]codeRow](t, h, "codes").Data; !strings.Contains(fmt.Sprint(codes), "saved 3 GiB") {
		t.Errorf("codes: %+v", codes)
	}
	f.noQuorum.Store(true)
	if a := get[rowList[storeRow]](t, h, "tables"); a.Data != nil || !strings.Contains(a.Error, "needs a quorum") {
		t.Errorf("without a quorum, whose tables they are is unknown: %+v", a)
	}
}
