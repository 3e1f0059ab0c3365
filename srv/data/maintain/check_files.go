package maintain

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"

	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// namedBlocks is of how many blocks the files are looked up at a time. Each time the group reads all its extents.
const namedBlocks = 1 << 14

// unreadable collects the ids of one group's blocks that cannot be read, by the kind of their findings.
type unreadable struct{ lost, unasked []byte }

func (u *unreadable) add(findings []*dcpb.DataFinding) {
	for _, f := range findings {
		id, err := hex.DecodeString(strings.TrimPrefix(f.Where, "block "))
		switch {
		case err != nil:
		case f.What == "lost":
			u.lost = append(u.lost, id...)
		case f.What == "unasked":
			u.unasked = append(u.unasked, id...)
		}
	}
}

func (u *unreadable) full() bool { return len(u.lost)+len(u.unasked) >= namedBlocks*file.BlockIDBytes }

// nameFiles sends a finding for each file that has bytes in the blocks.
func (a *admin) nameFiles(ctx context.Context, group int, u unreadable, send func(*dcpb.DataFinding) error) error {
	for _, kind := range []struct {
		ids  []byte
		text string
	}{{u.lost, " are in lost blocks"}, {u.unasked, " are in blocks whose nodes have not answered"}} {
		if len(kind.ids) == 0 {
			continue
		}
		r, err := a.checkPage(ctx, group, &dcpb.DataCheckRequest{Part: data.CheckFiles, From: kind.ids})
		if errors.Is(err, dc.Invalid) { // an earlier leader does not know the part
			return nil
		} else if err != nil {
			return err
		}
		for _, f := range r.Findings {
			ino, _ := strconv.ParseUint(f.Where, 10, 64)
			named := &dcpb.DataFinding{What: "file", Where: a.place(ctx, file.Ino(ino)), Text: f.Text + kind.text}
			if err := send(named); err != nil {
				return err
			}
		}
	}
	return nil
}

// place returns a path of a file, quoted if a line cannot show it as it is. A file without a name has only its number.
func (a *admin) place(ctx context.Context, ino file.Ino) string {
	path := a.n.Files.Path(ctx, ino)
	if path == "" {
		return ino.String()
	}
	path = "/dc/data/" + path
	if quoted := strconv.Quote(path); len(quoted) > len(path)+2 {
		return quoted
	}
	return path
}
