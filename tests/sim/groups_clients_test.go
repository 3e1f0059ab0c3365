package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
	"missingos/tests/internal/order"
)

// neverReturned is the return time of an operation whose outcome is unknown.
const neverReturned = order.Never

// A groupHistory is what the clients of one group saw. The history's mu guards all of it.
type groupHistory struct {
	history
	listOps []listOp
	lockOps []porcupine.Operation
}

func newGroupHistory() *groupHistory {
	return &groupHistory{history: history{acked: map[string]int{}, tried: map[string]bool{}}}
}

// A listOp is an append of line or, without one, a read that gave lines.
type listOp struct {
	line      string
	lines     []string
	call, ret int64
}

// A lockOp tries to take the lock or releases it. The outcome of taking it is the fencing token; zero if refused.
type lockOp struct {
	owner            uint64
	release, unknown bool
}

// A groupClient is one caller of one group.
type groupClient struct {
	client
	c     *cluster
	g     *realGroup
	holds bool // it may hold the lock
}

func (c *cluster) newClient(g *realGroup, id int) *groupClient {
	rng := rand.New(rand.NewPCG(c.rng.Uint64(), uint64(id)))
	return &groupClient{client: client{w: c.world, h: &g.seen.history, id: id, rng: rng}, c: c, g: g}
}

func (c *groupClient) run(ctx context.Context) {
	for i := 1; sleep(ctx, time.Duration(c.rng.IntN(300))*time.Millisecond) == nil; i++ {
		register := strconv.Itoa(c.rng.IntN(registers))
		switch k := c.rng.IntN(8); {
		case k == 0 && c.g.set != nil:
			c.writeRegister(register, c.id*1_000_000+i)
		case k == 1 && c.g.set != nil:
			c.readRegister(register)
		case k < 4 && c.g.locks:
			c.lockOrUnlock()
		case k < 6:
			c.appendLine(i)
		default:
			c.readList()
		}
	}
}

// propose retries a command under one request id. The workloads make no command that a state machine may refuse.
func (c *groupClient) propose(m proto.Message) (result []byte, ok bool) {
	body, err := proto.Marshal(m)
	sure(err)
	c.seq++
	id := dc.RequestID{Client: uint64(c.id) + 1, Seq: c.seq, Done: c.seq, Issued: time.Now().UnixMilli()}
	if c.c.flaw.noRequestIDs {
		id = dc.RequestID{}
	}
	var refused error
	err = c.onReplica(func(ctx context.Context, r *realReplica) error {
		res, err := r.group.Propose(ctx, command.Encode(id, body))
		result, refused = res.Body, res.Err
		return err
	})
	if err == nil && refused != nil {
		c.c.check(fmt.Errorf("%s: a command is refused: %w", c.g.name, refused))
	}
	return result, err == nil && refused == nil
}

func (c *groupClient) view(read func(storage.Reader)) (ok bool) {
	return nil == c.onReplica(func(ctx context.Context, r *realReplica) error {
		if err := r.group.ReadBarrier(ctx); err != nil && !c.c.flaw.noReadBarrier {
			return err
		}
		return r.shard.View(func(rd storage.Reader) error { read(rd); return nil })
	})
}

var errNoReplica = errors.New("the node has no replica of the group")

func (c *groupClient) onReplica(try func(context.Context, *realReplica) error) error {
	return c.attempts(func(ctx context.Context, p *process) error {
		if r := c.c.replica(p, c.g); r != nil {
			return try(ctx, r)
		}
		return errNoReplica
	})
}

func (c *groupClient) appendLine(number int) (ok bool) {
	op := listOp{line: fmt.Sprintf("c%03dn%0*d", c.id, lineBytes-5, number), call: now(), ret: neverReturned}
	result, ok := c.propose(c.g.append(c.g.id, op.line))
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	c.h.tried[op.line] = true
	if ok {
		c.h.acked[op.line], op.ret = c.g.place(result), now()
	}
	c.g.seen.listOps = append(c.g.seen.listOps, op)
	return ok
}

func (c *groupClient) readList() {
	op := listOp{call: now()}
	if c.view(func(rd storage.Reader) { op.lines = c.g.list(rd) }) {
		op.ret = now()
		c.h.mu.Lock()
		defer c.h.mu.Unlock()
		c.g.seen.listOps = append(c.g.seen.listOps, op)
	}
}

func (c *groupClient) writeRegister(name string, value int) {
	call, ret := now(), int64(neverReturned)
	if _, ok := c.propose(c.g.set(name, []byte(strconv.Itoa(value)))); ok {
		ret = now()
	}
	c.record(action{register: name, value: value}, 0, call, ret)
}

func (c *groupClient) readRegister(name string) {
	call, got := now(), 0
	if c.view(func(rd storage.Reader) { got = registerValue(c.g.get(rd, name)) }) {
		c.record(action{register: name, read: true}, got, call, now())
	}
}

func (c *groupClient) lockOrUnlock() {
	op := lockOp{owner: uint64(c.id) + 1, release: c.holds}
	acquire := &command.LockAcquire{Path: "l", Session: 1, Owner: op.owner, Exclusive: true}
	change := &command.LockChange{Acquire: acquire}
	if op.release {
		change = &command.LockChange{Release: &command.LockRelease{Path: "l", Session: 1, Owner: op.owner}}
	}
	if c.holds && c.seq%4 == 0 { // steps of a restart, in any order, leave the holder alone
		c.propose(lock.Command(&command.LockRestartSession{Session: 1, Serial: c.seq, RestartTtlMs: uint32(c.id % 2)}))
	}
	call, ret, token := now(), int64(neverReturned), uint64(0)
	result, ok := c.propose(lockChange(change))
	if ok {
		ret, token = now(), lockOutcome(result).Fence
	}
	op.unknown, c.holds = !ok, !ok || token != 0
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	c.g.seen.lockOps = append(c.g.seen.lockOps, porcupine.Operation{Input: op, Call: call, Output: token, Return: ret})
}

// verify compares the history with the list that the group ended with.
func (h *groupHistory) verify(final []string) error {
	places := map[string]int{}
	for i, line := range final {
		places[line] = i
		if h.acked[line] == unknownPlace {
			h.acked[line] = i
		}
	}
	if err := h.checkAppends(final); err != nil {
		return err
	}
	var ops []porcupine.Operation
	for _, op := range h.listOps {
		place, applied := places[op.line]
		switch {
		case applied:
			ops = append(ops, porcupine.Operation{Input: true, Call: op.call, Output: place, Return: op.ret})
		case op.line != "": // an append that was not acknowledged, and never took effect
		case len(op.lines) > len(final) || !slices.Equal(op.lines, final[:len(op.lines)]):
			return fmt.Errorf("a read gave %d lines that the list does not begin with", len(op.lines))
		default:
			ops = append(ops, porcupine.Operation{Input: false, Call: op.call, Output: len(op.lines), Return: op.ret})
		}
	}
	if !porcupine.CheckOperations(lengthModel, ops) {
		return errors.New("the list's history is not linearizable")
	}
	if !porcupine.CheckOperations(lockModel, h.lockOps) {
		return errors.New("the lock's history is not linearizable")
	}
	if len(h.ops) == 0 {
		return nil
	}
	return h.checkRegisters()
}

// lengthModel is a list's length. The input is true for an append, and the output is the length that was found.
var lengthModel = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, output any) (bool, any) {
		length := state.(int)
		if input.(bool) {
			return output == length, length + 1
		}
		return output == length, length
	},
}

// lockState is the holder of the lock, zero if it is free, and the greatest fencing token that was told.
type lockState struct{ holder, token uint64 }

// lockModel is an exclusive lock whose fencing tokens grow from holder to holder.
var lockModel = porcupine.Model{
	Init: func() any { return lockState{} },
	Step: func(state, input, output any) (bool, any) {
		s, op, token := state.(lockState), input.(lockOp), output.(uint64)
		switch {
		case op.release && s.holder == op.owner:
			return true, lockState{0, s.token}
		case op.release:
			return true, s
		case s.holder != 0 && s.holder != op.owner:
			return token == 0, s
		case op.unknown:
			return true, lockState{op.owner, s.token}
		}
		return token > s.token || token == s.token && s.holder == op.owner, lockState{op.owner, token}
	},
}
