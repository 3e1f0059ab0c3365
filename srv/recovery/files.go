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

const dataRoot = "/dc/data"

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
