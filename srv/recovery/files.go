package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	dataRoot  = "/dc/data"
	blockPage = 2048
)

// files are the data groups together.
type files struct {
	layout data.Layout
	groups map[int]*group      // by number
	paths  map[file.Ino]string // of directories
	taken  map[uint16]bool     // slots that may have arrived only in part
}

// editFiles is edit for the data groups. Those that are safe can lose blocks too.
func (p *Plan) editFiles(ctx context.Context, floor uint64) error {
	f := &files{
		layout: data.MergeLayouts(p.states(dc.KindData)),
		groups: map[int]*group{}, paths: map[file.Ino]string{file.Root: dataRoot}, taken: map[uint16]bool{},
	}
	for _, g := range p.groups {
		if digits, ok := strings.CutPrefix(g.Name, dc.KindData+"/"); ok {
			number, _ := strconv.Atoi(digits)
			f.groups[number] = g
		}
	}
	for number, g := range f.groups {
		p.cfg.Progress("looking for the blocks of " + g.Name)
		lost, moved, err := p.findBlocks(ctx, g)
		if err != nil {
			return err
		}
		p.Report.Files = append(p.Report.Files, f.damaged(g, lost)...)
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
func (f *files) owner(ino file.Ino) *group { return f.groups[f.layout.GroupOf(ino.Slot())] }

// damaged lists the files of g that have bytes in lost blocks.
func (f *files) damaged(g *group, lost map[file.BlockID]bool) (all []File) {
	if len(lost) == 0 {
		return nil
	}
	bytes := map[file.Ino]int64{}
	for ino, n := range data.BytesIn(g.state, lost) {
		bytes[ino] += n
	}
	for ino, n := range bytes {
		if f.owner(ino) != g {
			continue
		}
		if in, err := data.Inode(g.state, ino); err == nil && in.Nlink > 0 {
			all = append(all, File{Path: f.dirPath(file.Ino(in.Parent)) + "/" + string(in.Name), LostBytes: n})
		}
	}
	return all
}

// dirPath gives the path of a directory. If the way to the root is lost, the path begins with an inode number.
func (f *files) dirPath(dir file.Ino) string {
	if path, ok := f.paths[dir]; ok {
		return path
	}
	f.paths[dir] = fmt.Sprintf("(lost directory %d)", uint64(dir)) // first, so that a loop ends
	if g := f.owner(dir); g != nil {
		if in, err := data.Inode(g.state, dir); err == nil {
			f.paths[dir] = f.dirPath(file.Ino(in.Parent)) + "/" + string(in.Name)
		}
	}
	return f.paths[dir]
}

// nameMissingTrees finds the tops of the trees in lost groups, which it adds to those groups, and in taken slots, which
// it returns. They are known by the entries that other groups have for them.
func (f *files) nameMissingTrees() (incomplete []string) {
	missing := func(ino file.Ino) bool {
		g := f.owner(ino)
		return g != nil && (g.outcome == Lost || f.taken[ino.Slot()])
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
		for name := range data.Names(g.state) {
			if dir, ino := file.Ino(name.Dir), file.Ino(name.Ino); f.owner(dir) == g && !missing(dir) && missing(ino) {
				note(ino, f.dirPath(dir)+"/"+string(name.Name))
			}
		}
	}
	return incomplete
}
