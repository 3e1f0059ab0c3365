package recovery

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/lostfiles"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	dataRoot  = "/dc/data"
	blockPage = 2048
)

// files are the data groups together.
type files struct {
	layout data.Layout
	groups map[int]*group // by number
	names  *lostfiles.Namer
	taken  map[uint16]bool // slots that may have arrived only in part
}

// editFiles is edit for the data groups. Those that are safe can lose blocks too.
func (p *Plan) editFiles(ctx context.Context, floor uint64) error {
	f := &files{
		layout: data.MergeLayouts(p.states(dc.KindData)),
		groups: map[int]*group{}, taken: map[uint16]bool{},
	}
	states := map[int]storage.Reader{}
	for _, g := range p.groups {
		if digits, ok := strings.CutPrefix(g.Name, dc.KindData+"/"); ok {
			number, _ := strconv.Atoi(digits)
			f.groups[number], states[number] = g, g.state
		}
	}
	f.names = lostfiles.New(f.layout, states)
	for number, g := range f.groups {
		p.cfg.Progress("looking for the blocks of " + g.Name)
		lost, moved, err := p.findBlocks(ctx, g)
		if err != nil {
			return err
		}
		for _, damaged := range f.names.Damaged(number, lost) {
			p.Report.Files = append(p.Report.Files, File{damaged.Path, damaged.Bytes})
		}
		if !g.forced() {
			continue
		}
		p.change(g, func(tx storage.Tx) {
			for id, nodes := range moved {
				data.Relocate(tx, id, nodes)
			}
			for _, slot := range data.Recover(tx, number, f.layout, floor) {
				f.taken[slot] = true
			}
		})
	}
	slices.SortFunc(p.Report.Files, func(a, b File) int { return cmp.Compare(a.Path, b.Path) })
	p.Report.Incomplete = append(p.Report.Incomplete, f.nameMissingTrees()...)
	return nil
}

// findBlocks gives the blocks of a group that no survivor has, and those that only survivors have which their rows do
// not name. It asks the stores, because a row that is out of date may name a copy that has been deleted.
func (p *Plan) findBlocks(ctx context.Context, g *group) (
	lost map[file.BlockID]bool, moved map[file.BlockID][]dc.NodeID, err error,
) {
	lost, moved = map[file.BlockID]bool{}, map[file.BlockID][]dc.NodeID{}
	for after := (file.BlockID{}); ; {
		page := data.Holdings(g.state, after, blockPage)
		if len(page) == 0 {
			return lost, moved, nil
		}
		after = page[len(page)-1].Block
		page = slices.DeleteFunc(page, func(h data.Holding) bool { return file.Restoring(h.Nodes) })
		named, err := p.holders(ctx, page, func(h data.Holding, n dc.NodeID) bool {
			return slices.Contains(h.Nodes, n)
		})
		if err != nil {
			return nil, nil, err
		}
		page = slices.DeleteFunc(page, func(h data.Holding) bool { return named[h.Block] != nil })
		others, err := p.holders(ctx, page, func(data.Holding, dc.NodeID) bool { return g.forced() })
		if err != nil {
			return nil, nil, err
		}
		for _, h := range page {
			if nodes := others[h.Block]; nodes != nil {
				moved[h.Block] = nodes
			} else {
				lost[h.Block] = true
			}
		}
	}
}

// holders asks each survivor about the blocks for which worth is true, and gives those that have them.
func (p *Plan) holders(
	ctx context.Context, page []data.Holding, worth func(data.Holding, dc.NodeID) bool,
) (map[file.BlockID][]dc.NodeID, error) {
	holders := map[file.BlockID][]dc.NodeID{}
	for _, n := range p.survivors() {
		var ids []file.BlockID
		for _, h := range page {
			if worth(h, n) {
				ids = append(ids, h.Block)
			}
		}
		if len(ids) == 0 {
			continue
		}
		found, err := p.members[n].has(ctx, ids)
		if err != nil {
			return nil, err
		}
		for i, id := range ids {
			if found[i] {
				holders[id] = append(holders[id], n)
			}
		}
	}
	return holders, nil
}

// owner gives the group of an inode, or nil.
func (f *files) owner(ino file.Ino) *group { return f.groups[f.layout.GroupOfInode(ino)] }

// nameMissingTrees finds the tops of the trees in lost groups, which it adds to those groups, and in taken slots, which
// it returns. They are known by the entries that other groups have for them.
func (f *files) nameMissingTrees() (incomplete []string) {
	missing := func(ino file.Ino) bool {
		g := f.owner(ino)
		return g != nil && (g.outcome == Lost || f.taken[f.layout.SlotOf(ino)])
	}
	note := func(ino file.Ino, path string) {
		if g := f.owner(ino); g.outcome == Lost {
			g.holds = append(g.holds, path)
		} else {
			incomplete = append(incomplete, path)
		}
	}
	groups := byKey(f.groups)
	if len(f.taken) == 0 && !slices.ContainsFunc(groups, func(g *group) bool { return g.outcome == Lost }) {
		return nil
	}
	if missing(file.Root) {
		note(file.Root, dataRoot)
	}
	for _, g := range groups {
		for _, names := range []iter.Seq[*command.DataName]{data.Names(g.state), data.KeptNames(g.state)} {
			for name := range names {
				dir, ino := file.Ino(name.Dir), file.Ino(name.Ino)
				if f.owner(dir) == g && !missing(dir) && missing(ino) {
					for _, path := range f.names.Paths(name) {
						note(ino, path)
					}
				}
			}
		}
	}
	return incomplete
}
