package lock

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replace"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// do replicates one command and decodes its result.
func (t *term) do(ctx context.Context, id dc.RequestID, op any) (*command.LockResult, error) {
	c := lock.Command(op)
	return t.propose(ctx, id, c, footprintOf(c))
}

// write is do for a request whose writes may be steps of replacements, which are given by index.
func (t *term) write(ctx context.Context, h *dcpb.Header, op any, replacements []uint64) (*command.LockResult, error) {
	c := lock.Command(op)
	f := footprintOf(c)
	f.Node = dc.NodeID(h.GetPrincipal().GetNode())
	for i := range min(len(replacements), len(f.Writes)) {
		f.Writes[i].Replacement = replacements[i]
	}
	return t.propose(ctx, rpc.RequestID(h), c, f)
}

func (t *term) propose(
	ctx context.Context, id dc.RequestID, c *command.LockCommand, f *footprint,
) (*command.LockResult, error) {
	if t.lean() != nil {
		c.Version = lock.FormerVersion
	}
	if r := c.GetRemove(); r != nil {
		t.dirs.Shorten(shortlease.Key{Name: r.Path})
	}
	f.ID = id
	f.Encode = func(context.Context) ([]byte, func(), error) {
		body, err := proto.Marshal(c)
		if err != nil {
			err = dc.Errorf(dc.Internal, "lock", "", "encode %T: %w", c.Op, err)
		}
		return body, nil, err
	}
	out, err := t.gate.Propose(ctx, &f.Command)
	if err != nil {
		return nil, err
	}
	res := &command.LockResult{}
	if err := command.Unmarshal(out, res); err != nil {
		return nil, dc.Errorf(dc.Internal, "lock", "", "decode result of %T: %w", c.Op, err)
	}
	return res, nil
}

// barrier is the gate's. No lock has an empty path.
func (t *term) barrier(ctx context.Context) error {
	_, err := t.do(ctx, t.replica.NewID(), &command.LockAdvance{})
	return err
}

// A footprint declares a command to the gate. Its leases are those on the existing files and directories that the
// command may change.
type footprint struct{ gate.Command }

// footprintOf is the one place that knows what each command touches.
func footprintOf(c *command.LockCommand) *footprint {
	f := &footprint{}
	switch op := c.Op.(type) {
	case *command.LockCommand_Create:
		f.addWrite(op.Create.Path, false)
	case *command.LockCommand_Put:
		f.addWrite(op.Put.Path, op.Put.Append)
	case *command.LockCommand_Remove:
		f.addFileOrDir(op.Remove.Path)
	case *command.LockCommand_SetAttr:
		f.addFileOrDir(op.SetAttr.Path)
	case *command.LockCommand_Rename:
		f.addFileOrDir(op.Rename.From)
		f.addFileOrDir(op.Rename.To)
	case *command.LockCommand_Release:
		if op.Release.Ephemeral {
			f.addFile(op.Release.Path)
		}
	case *command.LockCommand_Batch:
		f.addBatch(op.Batch)
	case *command.LockCommand_Txn:
		f.addTxns(op.Txn)
	case *command.LockCommand_Txns:
		f.addTxns(op.Txns.Txns...)
	case *command.LockCommand_Keys:
		f.addKeyCalls(op.Keys)
	case *command.LockCommand_OpenSession, *command.LockCommand_EndSession, *command.LockCommand_Reap,
		*command.LockCommand_RevokeLease:
		f.Values = []shortlease.Key{{Expires: true}}
	case *command.LockCommand_Acquire, *command.LockCommand_Advance, *command.LockCommand_Compact,
		*command.LockCommand_RestartSession, *command.LockCommand_GrantLease:
	default:
		f.Values = []shortlease.Key{{}}
	}
	return f
}

func (f *footprint) addFile(path string) { f.Values = append(f.Values, shortlease.Key{Name: path}) }

func (f *footprint) addFileOrDir(path string) {
	f.addFile(path)
	f.Dirs = append(f.Dirs, shortlease.Key{Name: path})
}

func (f *footprint) addWrite(path string, appends bool) {
	f.addFile(path)
	f.Writes = append(f.Writes, gate.Write{Key: replace.Key{Name: path}, Adds: appends})
}

// addBatch has a write for each change, so that the indexes agree. The machine refuses a change that was emptied, and
// its client sends it again alone.
func (f *footprint) addBatch(batch *command.LockBatch) {
	for _, change := range batch.Changes {
		if change.Put != nil {
			f.addWrite(change.Put.Path, change.Put.Append)
			continue
		}
		if f.Writes = append(f.Writes, gate.Write{}); change.Release.GetEphemeral() {
			f.addFile(change.Release.Path)
		}
	}
	f.Skip = func(i int) { batch.Changes[i] = &command.LockChange{} }
}

func (f *footprint) addTxns(txns ...*command.LockTxn) {
	f.Reads = readByTxns(txns)
	for _, txn := range txns {
		for _, o := range slices.Concat(txn.GetThen(), txn.GetOtherwise()) {
			switch o.Kind {
			case command.LockTxnOp_KIND_READ, command.LockTxnOp_KIND_LIST:
			case command.LockTxnOp_KIND_DELETE:
				f.addFileOrDir(o.Path)
			default:
				f.addFile(o.Path)
			}
		}
	}
}
