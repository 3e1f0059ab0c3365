package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/paged"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
)

// Config says where a recovery runs. Local is required.
type Config struct {
	Local Local
	// Lost are the names or ids of the lost nodes. If it is nil, those are the nodes that do not answer.
	Lost []string
	// Progress, if set, is told of each step.
	Progress func(step string)
}

// A Plan is a recovery that has changed nothing yet. The caller must Close it.
type Plan struct {
	// Report says what Apply will do.
	Report Report

	cfg     Config
	self    dc.NodeID
	now     time.Time
	members map[dc.NodeID]*member // the survivors
	lost    map[dc.NodeID]*Node
	known   *dcpb.MetaMap
	groups  []*group // by id, so meta is first
	record  *recoverypb.Record
	meta    *recoverypb.MetaChange // nil if meta is safe

	// workers has the answers about local volumes. They are asked only if the jobs group is forced.
	workers map[dc.NodeID]*recoverypb.SurveyReply
}

// ErrRecovered is returned by Prepare on a node whose last recovery has left nothing to do.
var ErrRecovered = errors.New("the recovery is already complete: every group has its majority")

// Prepare examines the survivors. It fails if no group has lost its majority.
func Prepare(ctx context.Context, cfg Config) (_ *Plan, err error) {
	if cfg.Progress == nil {
		cfg.Progress = func(string) {}
	}
	p := &Plan{
		cfg: cfg, self: cfg.Local.Identity().Node, now: time.Now(),
		members: map[dc.NodeID]*member{}, lost: map[dc.NodeID]*Node{},
	}
	defer func() {
		if err != nil {
			_ = p.Close()
		}
	}()
	defer paged.CatchFault(&err)
	cfg.Progress("looking for the other nodes")
	surveyErr := p.survey(ctx)
	if err := cmp.Or(p.checkLostNames(), surveyErr); err != nil { // a mistyped name makes the survey fail
		return nil, err
	}
	if err := cmp.Or(p.checkNodes(), p.checkNeeded(), p.checkAuthority()); err != nil {
		return nil, err
	}
	p.record = p.newRecord()
	if err := p.edit(ctx); err != nil {
		return nil, err
	}
	p.fillReport()
	return p, nil
}

func (p *Plan) checkNodes() error {
	for _, rec := range p.known.Nodes {
		if n := dc.NodeID(rec.Id); p.survives(n) && (rec.Removed || p.shutOut(n)) {
			return dc.Errorf(dc.Stale, "recover", "", "node %s (%s) has been removed from the cluster", n, rec.Name)
		}
	}
	return nil
}

func (p *Plan) checkLostNames() error {
	for _, name := range p.cfg.Lost {
		named := func(rec *dcpb.MetaMapNode) bool {
			return (name == rec.Name || name == dc.NodeID(rec.Id).String()) && dc.NodeID(rec.Id) != p.self
		}
		if p.known != nil && !slices.ContainsFunc(p.known.Nodes, named) {
			return dc.Errorf(dc.NotFound, "recover", "", "--lost names %q, which is no other node of this cluster",
				name)
		}
	}
	return nil
}

func (p *Plan) checkNeeded() error {
	record := p.members[p.self].survey.Record
	if slices.ContainsFunc(p.groups, (*group).forced) || record.GetUnfinished() {
		return nil
	}
	recovered := record != nil
	for n := range p.lost {
		recovered = recovered && p.shutOut(n)
	}
	if recovered {
		return ErrRecovered
	}
	return dc.Errorf(dc.Invalid, "recover", "",
		"no group has lost its majority: %d of %d nodes answer, counting this one; start it with `dcd run`, and "+
			"remove nodes that are gone for good with `dcctl node rm`", len(p.members), len(p.members)+len(p.lost))
}

// checkAuthority fails if the authority is lost with meta, and the survivors could not take certificates of a new one.
func (p *Plan) checkAuthority() error {
	keyless := func(n *dcpb.MetaMapNode) bool { return p.survives(dc.NodeID(n.Id)) && len(n.KeyHash) == 0 }
	if g := p.groups[0]; g.outcome != Lost || g.Format != "" && !slices.ContainsFunc(p.known.Nodes, keyless) {
		return nil
	}
	return dc.Errorf(dc.Unsupported, "recover", "",
		"no node that answers has a usable replica of meta, and its certificate authority cannot be replaced "+
			"because the upgrade was not finalized: start a node that has a replica, or use `dcd restore` with a backup")
}

// newRecord shuts out all nodes but the survivors. If meta is forced, that includes the next 50 to 150 ids, since the
// lost majority may have admitted nodes that no survivor has heard of.
func (p *Plan) newRecord() *recoverypb.Record {
	record := &recoverypb.Record{LastNode: p.known.Nodes[len(p.known.Nodes)-1].Id}
	for _, n := range p.survivors() {
		record.Survivors = append(record.Survivors, uint64(n))
		record.LastNode = max(record.LastNode, p.members[n].survey.Record.GetLastNode())
	}
	for _, rec := range p.known.Nodes {
		if p.keepsWorker(rec) {
			record.Survivors = append(record.Survivors, rec.Id)
		}
	}
	slices.Sort(record.Survivors)
	if p.groups[0].forced() {
		record.LastNode = (record.LastNode + 150) / 100 * 100
	}
	return record
}

// Apply carries the plan out, and gives the path of a file with the whole report. After a failure, the node does not
// start until another recovery has finished.
func (p *Plan) Apply(ctx context.Context) (reportPath string, err error) {
	if err := p.checkStillLost(ctx); err != nil {
		return "", err
	}
	if reportPath, err = p.saveReport(); err != nil {
		return "", err
	}
	if err := p.apply(ctx); err != nil {
		return reportPath, fmt.Errorf("%w; the recovery is not finished: run `dcd recover` again", err)
	}
	return reportPath, nil
}

// checkStillLost asks the lost nodes again, since the operator may have taken long to confirm.
func (p *Plan) checkStillLost(ctx context.Context) error {
	var lost []*dcpb.MetaMapNode
	for _, rec := range p.known.Nodes {
		if p.lost[dc.NodeID(rec.Id)] != nil {
			lost = append(lost, rec)
		}
	}
	if err := p.ask(ctx, lost); err != nil {
		return err
	}
	for n, rec := range p.lost {
		if p.survives(n) {
			return dc.Errorf(dc.Busy, "recover", "", "node %s (%s) answers again; nothing was changed", n, rec.Name)
		}
	}
	return nil
}

func (p *Plan) saveReport() (path string, err error) {
	b, err := json.MarshalIndent(p.Report, "", "  ")
	if err != nil {
		return "", err
	}
	path = filepath.Join(p.cfg.Local.Dir(), "recovery-"+p.now.UTC().Format("20060102T150405.000")+".json")
	return path, pki.WriteFile(path, append(b, '\n'))
}

// apply forces no group before all survivors refuse the lost nodes, or those could still make a second majority with
// one of them. meta comes last, so that a run which follows a crash finds it unchanged while any group is left.
func (p *Plan) apply(ctx context.Context) error {
	local := p.cfg.Local
	p.cfg.Progress("shutting out the lost nodes")
	begun := &recoverypb.Record{Survivors: p.record.Survivors, LastNode: p.record.LastNode, Unfinished: true}
	if err := local.ShutOut(ctx, begun); err != nil {
		return err
	}
	for _, n := range p.survivors() {
		if n == p.self {
			continue
		}
		if err := p.members[n].ShutOut(ctx, p.record); err != nil {
			return err
		}
	}
	for _, g := range slices.Backward(p.groups) {
		if !g.forced() {
			continue
		}
		if err := ctx.Err(); err != nil {
			return dc.Wrap(err, "recover", "")
		}
		p.cfg.Progress("recovering " + g.Name)
		if err := p.members[p.holder(g)].Force(ctx, p.forceRequest(g)); err != nil {
			return err
		}
	}
	latest := p.known
	if p.meta != nil {
		latest = p.meta.Map
	}
	if err := local.SaveMap(latest); err != nil {
		return err
	}
	return local.ShutOut(ctx, p.record)
}

func (p *Plan) forceRequest(g *group) *recoverypb.ForceRequest {
	req := &recoverypb.ForceRequest{
		Group: g.Id, Kind: g.Kind, IfLast: &recoverypb.Position{}, To: g.beyond(0), Empty: g.outcome == Lost,
	}
	if dc.GroupID(g.Id) == dc.MetaGroup { // its indexes are the versions of the map
		req.To, req.Meta = g.beyond(p.known.Version), p.meta
	}
	for _, r := range g.replicas {
		if dc.NodeID(r.Id.Node) == p.holder(g) {
			req.IfLast = r.Last
		}
	}
	for _, c := range g.changes {
		req.Changes = append(req.Changes, &recoverypb.Row{Key: c.Key, Value: c.Value, Deleted: c.Deleted})
	}
	return req
}

// Close ends the connections and closes the local block store.
func (p *Plan) Close() error {
	var errs []error
	for _, m := range p.members {
		errs = append(errs, m.close())
	}
	return errors.Join(errs...)
}
