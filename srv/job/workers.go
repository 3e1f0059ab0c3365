package job

import (
	"context"
	"maps"
	"net"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/replica"
	"missingos/storage/command"
)

// A Member is what the cluster map says of a node.
type Member struct {
	Name, Address string
	Labels        map[string]string
	Drain, Worker bool
	Removed       bool
}

const (
	roleLabel    = "role"
	memberLabel  = "dc.member" // tells the scheduler that the label role=worker is only an operator's
	maxSaidBytes = 64          // of a text that a worker says about itself
	maxCapacity  = 1 << 40     // of a resource of a worker, so that sums do not overflow
)

// machineLabels are the labels that only a node itself can know.
var machineLabels = []string{
	"arch", "os", jobspec.SandboxLabel, jobspec.ImagesLabel, jobspec.DisksLabel, jobspec.NestedLabel,
	jobspec.BuildahLabel, jobspec.LowestPortLabel,
}

// recordOf makes the record of a node from its offer, which it may change.
func (c *Config) recordOf(offer *work.Node) *work.Node {
	m, _ := c.Member(dc.NodeID(offer.Id))
	if m.Worker {
		return workerRecord(offer, m)
	}
	if offer.Labels == nil {
		offer.Labels = map[string]string{}
	}
	if offer.Labels[roleLabel] == "" { // an operator's own label of that name stays
		offer.Labels[roleLabel] = "member"
	} else if offer.Labels[roleLabel] == "worker" {
		offer.Labels[memberLabel] = "true"
	}
	return offer
}

// workerRecord takes from the map all by which a worker could attract jobs or traffic that are not meant for it.
func workerRecord(offer *work.Node, m Member) *work.Node {
	short := func(said string) string { return strings.ToValidUTF8(said[:min(len(said), maxSaidBytes)], "") }
	labels := map[string]string{}
	maps.Copy(labels, m.Labels)
	delete(labels, memberLabel)
	for _, key := range machineLabels {
		labels[key] = short(offer.Labels[key])
	}
	maps.Copy(labels, deviceLabels(offer.Labels))
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	labels["node"], labels[roleLabel] = m.Name, "worker"
	capacity := work.AmountOf(offer.Capacity)
	for r, amount := range capacity {
		capacity[r] = min(max(amount, 0), maxCapacity)
	}
	capacity[work.Slots] = min(capacity[work.Slots], dc.MaxNodeTasks)
	host, _, _ := net.SplitHostPort(m.Address)
	draining := m.Drain || labels[jobspec.SandboxLabel] != "true" // without sandboxes it would refuse every task
	return &work.Node{
		Id: offer.Id, Name: m.Name, Host: host, Labels: labels, Draining: draining, Capacity: capacity.Slice(),
		Boot: short(offer.Boot), Restarting: offer.Restarting, SaidNs: offer.SaidNs,
	}
}

// followMap registers a worker again if the map has changed. The worker cannot be relied on to do that, and may have
// done it before this node's map had the change.
func (t *term) followMap(ctx context.Context, node, epoch uint64) error {
	m, _ := t.cfg.Member(dc.NodeID(node))
	if !m.Worker {
		return nil
	}
	t.lock()
	_, ended := t.leaseLocked(node, epoch)
	var have *work.Node
	if ended == nil {
		have = t.broker.Cell.Node(node).Node
	}
	t.mu.Unlock()
	if have == nil {
		return nil
	}
	want := workerRecord(have, m)
	if want.Host == have.Host && want.Draining == have.Draining && maps.Equal(want.Labels, have.Labels) {
		return nil
	}
	register := &command.JobsCommand{Op: &command.JobsCommand_Register{Register: want}}
	_, err := t.do(replica.Freeing(ctx), t.replica.NewID(), register)
	return err
}
