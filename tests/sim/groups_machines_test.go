package sim

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/message"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/data"
	"missingos/storage/machine/job"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/lock"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

const (
	lineBytes    = file.BlockIDBytes // so that a line can be the id of a block
	everything   = 1 << 20           // as the limit of a listing
	unknownPlace = -1
)

// A workload says how a real state machine keeps a list of lines and, if it can, registers and a lock.
type workload struct {
	name    string
	machine func() storage.Machine
	setup   []proto.Message

	append func(g dc.GroupID, line string) proto.Message
	place  func(result []byte) int // of the appended line, or unknownPlace
	list   func(rd storage.Reader) []string

	set func(register string, value []byte) proto.Message // may be nil
	get func(rd storage.Reader, register string) []byte

	locks bool
}

var workloads = []workload{kvWorkload, lockWorkload, topicWorkload, dataWorkload, metaWorkload, jobWorkload}

// kvWorkload appends to one row and replaces others.
var kvWorkload = workload{
	name: "kv", machine: kv.New,
	append: func(_ dc.GroupID, line string) proto.Message {
		return kvPut("list", command.KVHow_KV_HOW_APPEND, []byte(line))
	},
	place: func(b []byte) int { return int(decoded(b, &command.KVResult{}).Row.Size)/lineBytes - 1 },
	list:  func(rd storage.Reader) []string { return cutLines(kvValue(rd, "list")) },
	set: func(register string, value []byte) proto.Message {
		return kvPut(register, command.KVHow_KV_HOW_REPLACE, value)
	},
	get: kvValue,
}

func kvPut(key string, how command.KVHow, value []byte) proto.Message {
	put := &command.KVPut{Table: 1, Key: []byte(key), How: how, Data: value, Owner: &command.KVOwner{Mode: 0o644}}
	return &command.KVCommand{Version: kv.Version, Op: &command.KVCommand_Put{Put: put}}
}

func kvValue(rd storage.Reader, key string) []byte {
	return kv.Row(kv.Unpacked(rd), 1, []byte(key)).GetValue()
}

// lockWorkload appends to one file, replaces others, and takes a lock in session 1.
var lockWorkload = workload{
	name: "lock", machine: lock.New, locks: true,
	setup: []proto.Message{&command.LockCommand{Version: lock.Version, Op: &command.LockCommand_OpenSession{
		OpenSession: &command.LockOpenSession{Node: 1, Generation: 1, TtlMs: 1000}, // only a service would end it
	}}},
	append: func(_ dc.GroupID, line string) proto.Message {
		put := &command.LockPut{Path: "list", Value: []byte(line), Append: true, Mode: 0o644}
		return lockChange(&command.LockChange{Put: put})
	},
	place: func(b []byte) int { return int(lockOutcome(b).Size)/lineBytes - 1 },
	list:  func(rd storage.Reader) []string { return cutLines(lock.Value(rd, "list")) },
	set: func(register string, value []byte) proto.Message {
		return lockChange(&command.LockChange{Put: &command.LockPut{Path: register, Value: value, Mode: 0o644}})
	},
	get: lock.Value,
}

func lockChange(c *command.LockChange) proto.Message {
	changes := &command.LockBatch{Changes: []*command.LockChange{c}}
	return &command.LockCommand{Version: lock.Version, Op: &command.LockCommand_Batch{Batch: changes}}
}

func lockOutcome(result []byte) *command.LockOutcome {
	return decoded(result, &command.LockResult{}).Outcomes[0]
}

// topicWorkload publishes to one partition, whose messages are in segment files.
var topicWorkload = workload{
	name: "topic", machine: topic.New,
	append: func(g dc.GroupID, line string) proto.Message {
		var b batch.Builder
		b.Add(&message.Message{Value: []byte(line)})
		parts := []*command.TopicPart{{Topic: 1, Group: uint64(g), Batch: b.Finish(false)}}
		return &command.TopicCommand{
			Version: topic.Version, Group: uint64(g), Topic: 1,
			Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{Parts: parts}},
		}
	},
	place: func(b []byte) int { return int(decoded(b, &command.TopicResult{}).Offsets[0]) },
	list: func(rd storage.Reader) (lines []string) {
		for r := range topic.ReadPartition(rd, 1, 0).Records(rd, topic.AtOffset(0)) {
			sure(batch.Each(r.Batch, r.Offset, func(m *message.Message) bool {
				lines = append(lines, string(m.Value))
				return true
			}))
		}
		return lines
	},
}

// dataWorkload appends blocks of one byte to a file, and sets extended attributes of the root.
var dataWorkload = workload{
	name: "data", machine: data.New,
	setup: []proto.Message{dataCommand(&command.DataCommand{Op: &command.DataCommand_Make{
		Make: &command.DataMake{Parent: uint64(file.Root), Name: []byte("list"), Mode: 0o100644},
	}})},
	append: func(_ dc.GroupID, line string) proto.Message {
		block := &command.DataLocation{Block: []byte(line), Size: 1, Nodes: []uint64{1, 2, 3}}
		op := &command.DataAppend{Ino: uint64(firstFile), Block: block}
		return dataCommand(&command.DataCommand{Op: &command.DataCommand_Append{Append: op}})
	},
	place: func(b []byte) int { return int(decoded(b, &command.DataResult{}).Offset) },
	list: func(rd storage.Reader) (lines []string) {
		in, err := data.Inode(rd, firstFile)
		if err != nil {
			return nil
		}
		extents, _ := data.Extents(rd, in, 0, everything)
		for _, e := range extents {
			lines = append(lines, string(e.Block.Append(nil)))
		}
		return lines
	},
	set: func(register string, value []byte) proto.Message {
		op := &command.DataSetXattr{Ino: uint64(file.Root), Name: []byte("user." + register), Value: value}
		return dataCommand(&command.DataCommand{Op: &command.DataCommand_SetXattr{SetXattr: op}})
	},
	get: func(rd storage.Reader, register string) []byte {
		value, _ := data.Xattr(rd, &command.DataCaller{}, file.Root, []byte("user."+register)) // nil if it is not set
		return value
	},
}

// firstFile is the inode number that the data machine gives out first.
const firstFile = file.Root + 1

func dataCommand(c *command.DataCommand) proto.Message {
	c.Version, c.Caller = data.Version, &command.DataCaller{}
	return c
}

// metaWorkload creates tables. Their ids give the order.
var metaWorkload = workload{
	name: "meta", machine: meta.New,
	setup: []proto.Message{&command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_Init{
		Init: &command.MetaInit{
			Cluster: "sim", Node: &command.MetaNode{Id: 1}, Groups: []*command.MetaGroup{{Id: 1, Kind: dc.KindKV}},
		},
	}}},
	append: func(_ dc.GroupID, line string) proto.Message {
		return &command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_CreateDescriptor{
			CreateDescriptor: &command.MetaCreateDescriptor{Kind: "table", Name: line},
		}}
	},
	place: func(b []byte) int { return int(decoded(b, &command.MetaResult{}).Descriptor_.Id) - 1 },
	list: func(rd storage.Reader) []string {
		names := map[uint64]string{}
		for _, d := range meta.List(rd, "table", "", everything) {
			names[d.Id] = d.Name
		}
		return inKeyOrder(names)
	},
}

// jobWorkload submits jobs. Their ids give the order, and a second submission of a name becomes the job "NAME-N".
var jobWorkload = workload{
	name: "job", machine: job.New,
	append: func(_ dc.GroupID, line string) proto.Message {
		spec, accepted, err := jobspec.Accept([]byte("#!/bin/sh\ntrue\n"))
		sure(err)
		return &command.JobsCommand{Version: job.Version, Op: &command.JobsCommand_Submit{Submit: &command.JobsSubmit{
			Name: line, SharedName: true, Owner: &work.Owner{},
			Version: &work.Version{Spec: accepted}, Shape: spec.Shape(),
		}}}
	},
	place: func([]byte) int { return unknownPlace },
	list: func(rd storage.Reader) []string {
		names := map[uint64]string{}
		for _, j := range job.List(rd, "", everything) {
			names[j.Id], _, _ = strings.Cut(j.Name, "-")
		}
		return inKeyOrder(names)
	},
}

func inKeyOrder(names map[uint64]string) (lines []string) {
	for _, id := range slices.Sorted(maps.Keys(names)) {
		lines = append(lines, names[id])
	}
	return lines
}

func cutLines(value []byte) (lines []string) {
	for line := range slices.Chunk(value, lineBytes) {
		lines = append(lines, string(line))
	}
	return lines
}

// registerValue reads a register; zero if it was never set.
func registerValue(b []byte) int {
	n, err := strconv.Atoi(cmp.Or(string(b), "0"))
	sure(err)
	return n
}

func decoded[M proto.Message](b []byte, m M) M {
	sure(proto.Unmarshal(b, m))
	return m
}

// sure panics on an error that only a mistake in the workloads can cause.
func sure(err error) {
	if err != nil {
		panic(err)
	}
}
