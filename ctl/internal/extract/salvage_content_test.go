package extract

import (
	"crypto/sha256"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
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

// A fact is something that users can read of a path. One without a detail describes the path itself.
type fact struct{ path, detail string }

// facts is all that users can read of a cluster, or of a part that was restored.
type facts map[fact]string

func (f facts) set(path, detail string, value ...any) {
	f[fact{path, detail}] = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, value...)))
}

// compare requires that no detail is wrong or new, and that all else which differs is named.
func (f facts) compare(t *testing.T, want facts, lost reports) {
	t.Helper()
	below := func(p string, words ...string) bool {
		for ; p != "/"; p = path.Dir(p) {
			if slices.ContainsFunc(words, func(w string) bool { return strings.Contains(lost[p], w) }) {
				return true
			}
		}
		return false
	}
	var problems []string
	for k, value := range want {
		switch got, ok := f[k]; {
		case !ok && strings.Contains(k.path, "/.dc/snapshots/") && below(k.path, "snapshots"):
		case !ok && lost[k.path] == "" && !below(k.path, "may lack", "with keys"):
			problems = append(problems, fmt.Sprintf("%q is missing and not named", k))
		case ok && got != value && (k.detail != "" || lost[k.path] == "" && !below(k.path, "disabled")):
			problems = append(problems, fmt.Sprintf("%q is wrong", k))
		}
	}
	for k := range f {
		renamed := strings.Contains(k.path, file.LostAndFound) || strings.Contains(k.path, namelessPrefix)
		closed := k.detail == "" && below(k.path, "mode 0700")
		if _, ok := want[k]; !ok && !renamed && !closed {
			problems = append(problems, fmt.Sprintf("%q is new", k))
		}
	}
	if slices.Sort(problems); len(problems) > 0 {
		t.Errorf("%s\n%d differences; reported: %.1500q",
			strings.Join(problems[:min(len(problems), 5)], "\n"), len(problems), fmt.Sprint(lost))
	}
}

// A restored has the groups of a restored cluster open, by kind.
type restored struct {
	*testing.T
	groups map[string][]edit.Group
	facts  facts
	lost   reports
}

// inspect returns the facts of a restored cluster, and checks that its state machines work.
func inspect(t *testing.T, b *backup.Backup, dir target, lost reports) facts {
	r := &restored{T: t, groups: map[string][]edit.Group{}, facts: facts{}, lost: lost}
	for _, g := range b.Groups {
		e, err := edit.Open(dir.ShardDir(g.ID), g.Clock)
		must(t, err)
		defer func() { must(t, e.Close()) }()
		r.groups[g.Kind] = append(r.groups[g.Kind], edit.Group{Editor: e, ID: g.ID})
	}
	r.view(dc.KindMeta, func(all []storage.GroupState) {
		r.readUsers(all[0])
		for _, d := range append(meta.List(all[0], "table", "", 1000), meta.List(all[0], dc.KindTopic, "", 1000)...) {
			p := pathOf(d.Kind, d.Name)
			if r.facts.set(p, "", d.Uid, d.Gid, d.Mode); d.Kind == dc.KindTopic {
				r.view(dc.KindTopic, func(all []storage.GroupState) { r.readTopic(p, d, all) })
			} else {
				r.view(dc.KindKV, func(all []storage.GroupState) { r.readTable(p, d.Id, all) })
			}
		}
	})
	r.view(dc.KindData, func(all []storage.GroupState) {
		r.readFiles(all, data.MergeLayouts(all), "/dc/data", file.Root)
		r.checkFiles(all)
	})
	r.view(dc.KindLock, func(all []storage.GroupState) { r.readLocks(all[0], "") })
	r.view(dc.KindJobs, func(all []storage.GroupState) {
		for _, j := range job.List(all[0], "", math.MaxInt) {
			r.facts.set("/dc/jobs/"+j.Name, "spec", j.Id, j.Owner, job.Spec(all[0], j.Id, j.Version))
			if job.Tasks(all[0], j, 0, 100); !j.Ended() {
				r.Errorf("job %s has not been stopped", j.Name)
			}
			r.apply(r.groups[dc.KindJobs][0], job.New(),
				&command.JobsCommand{Version: job.Version, Op: &command.JobsCommand_Purge{Purge: j.Id}})
		}
	})
	return r.facts
}

func (r *restored) view(kind string, read func([]storage.GroupState)) {
	edit.Over(r.groups[kind], func(all []*edit.Pass) { read(edit.States(all, 0)) })
}

// apply returns the machine's refusal. A panic, or a read that fails, ends the test.
func (r *restored) apply(g edit.Group, m storage.Machine, c proto.Message) (err error) {
	body, err := proto.Marshal(c)
	must(r.T, err)
	g.Do(func(tx storage.Tx) { _, err = m.Apply(tx, body) })
	must(r.T, g.Err())
	return err
}

func (r *restored) readUsers(rd storage.Reader) {
	a := meta.Auth(rd)
	r.facts.set("/dc/auth/policy", "", a.Policy, a.Enforce)
	closed := strings.Contains(r.lost["/dc/auth"], "disabled")
	mustClose := r.lost["/dc/auth/policy"]+r.lost["/dc/auth/users"]+r.lost["/dc/auth/groups"] != ""
	if mustClose != closed || closed && !a.Enforce {
		r.Errorf("access is not closed after %q", r.lost)
	}
	for u := range meta.Users(rd, "") {
		if r.facts.set("/dc/auth/users/"+u.Name, "keys", u.GetUid(), u.Keys); closed && !u.Disabled {
			r.Errorf("user %s can log in", u.Name)
		}
	}
	for g := range meta.UserGroups(rd, "") {
		r.facts.set("/dc/auth/groups/"+g.Name, "members", g.Gid, g.Members)
	}
	for s := range meta.Secrets(rd) {
		r.facts.set("/dc/auth/secrets/"+s.Name, "value", s.Sealed)
	}
}

func (r *restored) readFiles(all []storage.GroupState, layout data.Layout, p string, ino file.Ino) {
	rd, root := all[layout.GroupOfInode(ino)], &command.DataCaller{}
	in, err := data.Inode(rd, ino)
	if err != nil {
		r.Errorf("%s: %v", p, err)
		return
	}
	r.facts.set(p, "", in.Mode, in.Uid, in.Gid, in.Size, in.Acl, in.Inline, in.Target)
	if strings.Contains(r.lost[p], "mode 0") && (in.Uid != 0 || in.Mode&0o077 != 0) {
		r.Errorf("%s has the mode %o and the owner %d", p, in.Mode, in.Uid)
	}
	for from := int64(0); from < in.Size && in.Mode&file.TypeMask == file.Regular; {
		var page []file.Extent
		page, from = data.Extents(rd, in, from, pageExtents)
		for _, e := range page {
			if e.Block.Node == 0 && len(e.Inline) == 0 && strings.Contains(r.lost[p], "EIO") {
				continue
			}
			r.facts.set(p, fmt.Sprint("extent ", e.Off), e.Len, e.Block, e.BlockOff, e.Inline, len(e.Nodes))
		}
	}
	names, _ := data.Xattrs(rd, root, ino)
	for _, name := range names {
		value, _ := data.Xattr(rd, root, ino, []byte(name))
		r.facts.set(p, "attribute "+name, value)
	}
	for name, entry := range data.Children(rd, ino) {
		r.readFiles(all, layout, path.Join(p, name), file.Ino(entry.Ino))
	}
	for _, s := range data.Snapshots(all[0], ino) {
		if !file.HiddenSnapshot(string(s.Name)) {
			r.facts.set(path.Join(p, ".dc/snapshots", string(s.Name)), "id", s.Id)
		}
	}
}

// checkFiles accepts only findings that `dcctl data check --repair` corrects, and then removes all files.
func (r *restored) checkFiles(all []storage.GroupState) {
	for i, rd := range all {
		g := r.groups[dc.KindData][i]
		do := func(c *command.DataCommand) {
			c.Version, c.Caller = data.WritebackVersion, &command.DataCaller{}
			_ = r.apply(g, data.New(), c) // what needs another group is refused
		}
		check := func(when string) {
			g.View(func(rd storage.Reader) {
				_, _, inodes := data.CheckInodes(rd, 0, math.MaxInt)
				_, _, entries := data.CheckEntries(rd, nil, math.MaxInt)
				_, references := data.CheckReferences(rd, 0, 1)
				for _, f := range slices.Concat(inodes, entries, references) {
					if f.Unless == nil && (f.Mend == nil || f.What == "usage") {
						r.Errorf("%s: %s: %s", when, f.Where, f.Text)
					} else if f.Unless == nil {
						do(&command.DataCommand{Op: &command.DataCommand_Repair{Repair: f.Mend}})
					}
				}
			})
		}
		check("after the salvage")
		for n := range data.Names(rd) {
			if n.Type != file.Dir {
				unlink := &command.DataUnlink{Parent: n.Dir, Name: n.Name}
				purge := &command.DataPurge{Inos: []uint64{n.Ino}}
				do(&command.DataCommand{Op: &command.DataCommand_Unlink{Unlink: unlink}})
				do(&command.DataCommand{Op: &command.DataCommand_Purge{Purge: purge}})
			}
		}
		check("after removals")
	}
}

func (r *restored) readTable(p string, id uint64, all []storage.GroupState) {
	var ranges []*kv.Range
	for i, g := range all {
		own, count := kv.OwnRanges(g, id, all), uint64(0)
		ranges = append(ranges, own...)
		var some [][]byte
		for e := range kv.OwnRows(g, id, own) {
			if e.Row.Dir {
				r.facts.set(path.Join(p, string(e.Key)), "", e.Row.Uid, e.Row.Mode)
				if strings.Contains(r.lost[p], "mode 0700") {
					r.lost.add(path.Join(p, string(e.Key)), "is in a table with closed directories")
				}
				continue
			}
			r.facts.set(p, "row "+string(e.Key), e.Row.Value, e.Row.Uid, e.Row.Mode)
			if count++; count%50 == 1 {
				some = append(some, slices.Clone(e.Key))
			}
		}
		record := kv.TableRecord(g, id)
		if record.Rows != count {
			r.Errorf("%s counts %d rows in group %d, and has %d", p, record.Rows, g.Group, count)
		}
		for _, ix := range record.Indexes {
			if !kv.Building(ix) && len(all) == 1 && ix.Rows != int64(count) {
				r.Errorf("index %s of %s has %d of %d rows", ix.Spec.Name, p, ix.Rows, count)
			}
		}
		for _, key := range some {
			_ = r.apply(r.groups[dc.KindKV][i], kv.New(), &command.KVCommand{ // safeguards may refuse
				Version: kv.Version, Op: &command.KVCommand_Remove{Remove: &command.KVRemove{Table: id, Key: key}},
			})
			_ = r.apply(r.groups[dc.KindKV][i], kv.New(), &command.KVCommand{
				Version: kv.Version,
				Op:      &command.KVCommand_Put{Put: &command.KVPut{Table: id, Key: key, Data: []byte("{}")}},
			})
		}
	}
	t := &table{Source: &Source{backup: &backup.Backup{Manifest: &backup.Manifest{}}}, settings: &command.KVTable{}}
	if _, err := t.shape("", ranges); err != nil {
		r.Errorf("%s: %v", p, err)
	}
}

func (r *restored) readTopic(p string, d *command.MetaDescriptor, all []storage.GroupState) {
	for i, g := range all {
		group := r.groups[dc.KindTopic][i]
		do := func(c *command.TopicCommand) {
			c.Version, c.Group, c.Topic = topic.Version, uint64(g.Group), d.Id
			_ = r.apply(group, topic.New(), c) // a quota may refuse
		}
		st, err := topic.Stored(g, d.Id)
		must(r.T, err)
		if d.Group == uint64(g.Group) {
			for name := range topic.Groups(g, d.Id, "") {
				r.facts.set(p, "group "+name)
			}
		}
		for n, partition := range topic.Partitions(g, d.Id) {
			var last []byte
			for record := range partition.Records(g.Reader, func(topic.Mark) bool { return false }) {
				r.facts.set(p, fmt.Sprint("messages ", n, record.Offset), record.Batch, record.TimeMs)
				last = record.Batch
			}
			if last != nil {
				do(&command.TopicCommand{Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{
					SettingsVersion: st.Settings.Version,
					Parts: []*command.TopicPart{
						{Topic: d.Id, Partition: n, Group: uint64(g.Group), Batch: last},
					},
				}}})
			}
		}
		for more := true; more; {
			group.View(func(rd storage.Reader) {
				number, garbage := topic.Garbage(rd)
				if more = garbage != nil; more {
					do(&command.TopicCommand{Op: &command.TopicCommand_Sweep{Sweep: number}})
				}
			})
		}
		group.View(func(rd storage.Reader) {
			for n, partition := range topic.Partitions(rd, d.Id) {
				var count uint64
				for record := range partition.Records(rd, func(topic.Mark) bool { return false }) {
					count += record.Count
					if at := partition.Records(rd, topic.AtOffset(record.Offset)); first(at).Offset != record.Offset {
						r.Errorf("%s: the index of partition %d misses offset %d", p, n, record.Offset)
					}
				}
				if count != partition.Messages() {
					r.Errorf("%s: partition %d has %d of %d messages", p, n, count, partition.Messages())
				}
			}
		})
	}
}

func first(records func(func(*topic.Record) bool)) topic.Record {
	for r := range records {
		return *r
	}
	return topic.Record{Offset: math.MaxUint64}
}

func (r *restored) readLocks(rd storage.Reader, name string) {
	f, p := lock.Stat(rd, name), path.Join("/dc/lock", name)
	if r.facts.set(p, "", f.Uid, f.Mode); !f.Dir {
		r.facts.set(p, "value", lock.Value(rd, name))
		_ = r.apply(r.groups[dc.KindLock][0], lock.New(), &command.LockCommand{
			Version: lock.Version,
			Op:      &command.LockCommand_Put{Put: &command.LockPut{Path: name, Value: []byte("new")}},
		})
	}
	for _, child := range lock.List(rd, name, "", math.MaxInt) {
		if child.Path != "" {
			r.readLocks(rd, strings.TrimPrefix(name+"/"+child.Path, "/"))
		}
	}
}
