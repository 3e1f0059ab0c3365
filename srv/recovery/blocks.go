package recovery

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/blockforms"
	"missingos/storage/machine/data"
)

const (
	blockPage  = 2048
	recordPage = 16384 // that a survivor is asked about in one call
)

// findBlocks gives the blocks of a group that the survivors cannot read, and new entries for those that they can read
// only with copies or pieces which the rows do not name.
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
		corrected, err := p.correctRows(ctx, page, g.forced())
		if err != nil {
			return nil, nil, err
		}
		for id, entries := range corrected {
			if len(entries) > 0 {
				moved[id] = entries
			} else {
				lost[id] = true
			}
		}
	}
}

// correctRows finds the rows whose entries do not give their blocks, and for each the entries that do, if any. It asks
// the stores, because a row that is out of date may name what has been deleted. It overwrites page.
func (p *Plan) correctRows(
	ctx context.Context, page []data.Holding, forced bool,
) (map[file.BlockID][]dc.NodeID, error) {
	page = slices.DeleteFunc(page, func(h data.Holding) bool { return file.Restoring(h.Nodes) })
	found, err := p.stored(ctx, page, namedOn)
	if err != nil {
		return nil, err
	}
	page = slices.DeleteFunc(page, func(h data.Holding) bool { return file.Spare(found[h.Block]) >= 0 })
	if forced {
		if found, err = p.stored(ctx, page, possibleOn); err != nil {
			return nil, err
		}
	}
	corrected := map[file.BlockID][]dc.NodeID{}
	for _, h := range page {
		corrected[h.Block] = usable(found[h.Block])
	}
	return corrected, nil
}

// namedOn lists what a block's row says that a node has.
func namedOn(h data.Holding, n dc.NodeID) (named []file.Holder) {
	for _, e := range h.Nodes {
		if holder := file.HolderOf(e); holder.Node == n {
			named = append(named, holder)
		}
	}
	return named
}

// possibleOn lists all that a node could have of a block. The row's code is no guide, since a setting may be lost too.
func possibleOn(h data.Holding, n dc.NodeID) []file.Holder {
	forms := blockforms.Of(h.Block, h.Bytes)
	for i := range forms {
		forms[i].Node = n
	}
	return forms
}

// stored asks each survivor about its candidates, and gives the entries of those that it has.
func (p *Plan) stored(
	ctx context.Context, page []data.Holding, candidates func(data.Holding, dc.NodeID) []file.Holder,
) (map[file.BlockID][]dc.NodeID, error) {
	stored := map[file.BlockID][]dc.NodeID{}
	for _, n := range p.survivors() {
		var records []file.BlockID
		var entries []dc.NodeID
		for _, h := range page {
			for _, holder := range candidates(h, n) {
				records, entries = append(records, holder.Record(h.Block)), append(entries, holder.Entry())
			}
		}
		for asked := range slices.Chunk(records, recordPage) {
			found, err := p.members[n].has(ctx, asked)
			if err != nil {
				return nil, err
			}
			for i, record := range asked {
				if found[i] {
					stored[record.Whole()] = append(stored[record.Whole()], entries[i])
				}
			}
			entries = entries[len(asked):]
		}
	}
	return stored, nil
}

// usable leaves out the pieces of codes that have too few of them to give the block.
func usable(entries []dc.NodeID) []dc.NodeID {
	byCode := map[file.Code][]dc.NodeID{}
	for _, e := range entries {
		code := file.HolderOf(e).Code
		byCode[code] = append(byCode[code], e)
	}
	return slices.DeleteFunc(entries, func(e dc.NodeID) bool { return file.Spare(byCode[file.HolderOf(e).Code]) < 0 })
}
