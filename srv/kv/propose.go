package kv

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replace"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A proposal is a command on its way through the gate (srv/internal/gate). Its methods are the steps that tables add.
type proposal struct {
	t  *term
	op proto.Message
	id dc.RequestID
	footprint

	// These are set for a client's request.
	name         string
	header       *dcpb.Header
	replacements []uint64 // of the puts, by index

	// revote, if set, updates the votes of a decision once its rows are pinned.
	revote func(context.Context) error

	elsewhereBytes uint64
	uniqueTables   []uint64 // those of its tables that have a unique index and several groups
	unchecked      error    // why its modes could not be checked, if a failing command has taken its place
	encoded        bool     // it has passed the gate's steps, and may be in the log
}

// request admits a client's request and replicates op under its id. replacements are those of op's puts.
func (s *Service) request(
	ctx context.Context, name string, h *dcpb.Header, op proto.Message, replacements ...uint64,
) (*command.KVResult, error) {
	t, err := s.admitTerm(ctx, name, h)
	if err != nil {
		return nil, err
	}
	p := t.newProposal(rpc.RequestID(h), op)
	p.name, p.header, p.replacements = name, h, replacements
	return p.run(ctx)
}

// proposeOwn replicates a command that no client has asked for.
func (s *Service) proposeOwn(ctx context.Context, r replica.Replica, op proto.Message) (*command.KVResult, error) {
	t, err := s.termOf(r.Group())
	if err != nil {
		return nil, err
	}
	return t.do(ctx, op)
}

// do proposes a command of the leader's own.
func (t *term) do(ctx context.Context, op proto.Message) (*command.KVResult, error) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	return t.newProposal(t.r.NewID(), op).run(ctx)
}

// barrier is the gate's.
func (t *term) barrier(ctx context.Context) error {
	_, err := t.do(ctx, &command.KVAdvance{})
	return err
}

func (t *term) newProposal(id dc.RequestID, op proto.Message) *proposal {
	p := &proposal{t: t, op: op, id: id, footprint: footprintOf(op)}
	switch {
	case p.prepare == nil:
	case p.prepare.Repeats(): // it has its locks, and must not queue behind those who wait for them
		p.reads, p.rows = nil, nil
	case t.hasPrepared(p.prepare):
		// A retry gets the stored votes. It needs no other group, and must not queue behind those who wait for it.
		p.uses, p.reads, p.rows = nil, nil, nil
	}
	return p
}

func (p *proposal) run(ctx context.Context) (*command.KVResult, error) {
	for _, use := range p.uses {
		if len(use.counted) > 0 {
			p.t.note(p.t.r.Group(), use.table, use.counted...)
		}
	}
	if p.frees {
		ctx = replica.Freeing(ctx)
	}
	out, err := p.t.gate.Propose(ctx, p.command())
	if err != nil {
		if kind := dc.KindOf(err); p.unchecked != nil && (kind == dc.Stale || kind == dc.IsDir || kind == dc.NotDir) {
			return nil, p.unchecked // the rows have arrived meanwhile
		}
		return nil, err
	}
	res := &command.KVResult{}
	if err := command.Unmarshal(out, res); err != nil {
		return nil, dc.Errorf(dc.Internal, "kv", "", "decode result of %T: %w", p.op, err)
	}
	return res, nil
}

// command declares p to the gate.
func (p *proposal) command() *gate.Command {
	c := &gate.Command{
		ID: p.id, Node: dc.NodeID(p.header.GetPrincipal().GetNode()), Measure: p.measure, Encode: p.encode,
		Revokes: p.leases(), Dirs: p.dirs, Values: p.changed,
	}
	if p.bulk {
		c.Pace = func(ctx context.Context) { p.t.paceBulk(ctx, p.uses[0].table) }
	}
	for i, put := range p.puts {
		c.Writes = append(c.Writes, gate.Write{Key: rowKey(p.uses[0].table, put.Key), Adds: addsToValue(put)})
		if i < len(p.replacements) {
			c.Writes[i].Replacement = p.replacements[i]
		}
	}
	if batch, ok := p.op.(*command.KVPuts); ok { // the machine refuses a put without a key, and it is sent again alone
		c.Skip = func(i int) { batch.Puts[i] = &command.KVPut{Owner: batch.Puts[i].Owner} }
	}
	if p.reads != nil {
		c.Reads = func(key replace.Key) bool { return p.reads[key] }
	}
	if p.rows != nil {
		c.Queue = p.queue
	}
	if untrusted(p.header) {
		c.Check = p.check
	}
	return c
}

// measure finds out, for each table in several groups, what its quota and its unique indexes need.
func (p *proposal) measure(ctx context.Context) error {
	for _, use := range p.uses {
		if use.growthBytes <= 0 && !use.assigns {
			continue
		}
		record, err := localRecord(p.t.r, use.table)
		if err != nil {
			return err
		}
		if record.Edition == 0 {
			continue
		}
		if use.assigns && kv.HasUnique(record) {
			p.uniqueTables = append(p.uniqueTables, use.table)
		}
		bytes, err := p.t.elsewhereBytes(ctx, record, use)
		if err != nil {
			return err
		}
		if use.part != nil {
			use.part.ElsewhereBytes = bytes
		} else {
			p.elsewhereBytes = bytes
		}
	}
	return nil
}

// queue waits for the locks of p's rows, and only then for the holds of its tables.
func (p *proposal) queue(ctx context.Context) (_ func(), err error) {
	var leave func()
	switch p.purpose {
	case using:
		leave, err = p.t.awaitLocks(ctx, p.rows)
	case expiring:
		leave = p.t.awaitExpiry(ctx, p.rows)
	case deciding:
		leave, err = p.t.await(ctx, p.t.queue.enter(deciding, p.rows()))
	case preparing:
		leave, err = p.t.awaitTurn(ctx, p.prepare, p.rows())
	}
	if err != nil || !p.crosses {
		return leave, err
	}
	passed, err := p.t.passHolds(ctx, p.prepare, p.rows())
	if err != nil {
		leave()
		return nil, err
	}
	return func() { passed(); leave() }, nil
}

// check is checkChange. If the rows are not here, the command cannot be checked. But an earlier attempt may have been
// applied before they left, and after dc.WrongEpoch the client would apply it again elsewhere. So a command that can
// only fail takes its place: it gets the stored answer, or records that there will be none.
func (p *proposal) check(ctx context.Context) error {
	err := p.t.checkChange(ctx, p.name, p.header, p.op)
	if !errors.Is(err, dc.WrongEpoch) {
		return err
	}
	p.op = &command.KVPut{Table: p.uses[0].table, Key: p.uses[0].counted[0], IfCreated: math.MaxUint64}
	p.unchecked = err
	return nil
}

// encode is the gate's last step. A value that is taken refuses a command only if the command's rows were the same
// then as when it is applied, so such a verdict is obtained again with the rows pinned.
func (p *proposal) encode(ctx context.Context) (body []byte, release func(), err error) {
	for pins := p.revote != nil; ; pins = true {
		leave, err := p.t.writers.enter(ctx, &p.footprint, pins)
		if err != nil {
			return nil, nil, err
		}
		body, reserved, taken, err := p.encodeWithVerdicts(ctx)
		if err != nil {
			leave()
			return nil, nil, err
		}
		release = leave
		if len(reserved) > 0 {
			release = func() { p.t.reserved.add(reserved, -1); leave() }
		}
		if pins || !taken {
			p.encoded = true
			return body, release, nil
		}
		release()
	}
}

// encodeWithVerdicts adds the verdicts that unique indexes need, and reserves their values. The command is proposed
// even without them, because only the log knows whether an earlier attempt was applied.
func (p *proposal) encodeWithVerdicts(
	ctx context.Context,
) (body []byte, reserved []kv.UniqueCheck, taken bool, err error) {
	if p.revote != nil {
		if err := p.revote(ctx); err != nil {
			return nil, nil, false, err
		}
	}
	t, latest := p.t, uint32(2)
	if t.cfg.Spread() != nil {
		latest = 1
	}
	c := kv.Command(cmp.Or(p.version, latest), p.op)
	c.Origins = t.cfg.Formats.Check(dc.Format012) == nil
	c.AnyRanges, c.Format013, c.ElsewhereBytes = c.Origins, t.cfg.Formats.Check(dc.Format013) == nil, p.elsewhereBytes
	c.Format015 = t.cfg.Formats.Check(dc.Format015) == nil
	c.Format016 = t.cfg.Formats.Check(dc.Format016) == nil
	body = command.Append(nil, c)
	checks, remotes, err := t.neededChecks(p.uniqueTables, body)
	if err != nil || len(checks) == 0 {
		return body, nil, false, err
	}
	t.reserved.add(checks, +1)
	if c.Verdicts, err = t.verdicts(ctx, checks, remotes); err != nil {
		c.Unchecked = []byte(err.Error())
	}
	taken = slices.ContainsFunc(c.Verdicts, func(v *command.KVVerdict) bool { return v.Taken != nil })
	return command.Append(nil, c), checks, taken, nil
}

func localRecord(r replica.Replica, table uint64) (record *command.KVTable, err error) {
	err = r.Local(func(rd storage.Reader) error {
		record = kv.TableRecord(rd, table)
		return nil
	})
	return record, err
}
