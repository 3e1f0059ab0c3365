package datafs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Control is /dc/data/.dc. Hand it to fs.Mount as Config.DataControl.
func (f *FS) Control() synth.Dir {
	return synth.Static("data/.dc", synth.Named{Name: "locks", Node: synth.Value("data/.dc/locks", synth.ValueSpec{Read: f.listLocks})})
}

var oneColumn = strings.NewReplacer("\t", "%09", "\n", "%0A")

// listLocks gives a line a lock. Columns, by tabs: path, held or waiting, exclusive or shared, node, pid, flock or fcntl, bytes, inode.
func (f *FS) listLocks(ctx context.Context) ([]byte, error) {
	if p, ok := dc.PrincipalOf(ctx); ok && p.UID != 0 {
		p.Groups = f.recent.groups(p.PID, p.UID, p.GID)
		ctx = dc.WithPrincipal(ctx, p)
	}
	all, err := f.cfg.Service.Locks(ctx)
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	for _, l := range all {
		state, mode, call, end := "held", "shared", "fcntl", ""
		if l.Waiting {
			state = "waiting"
		}
		if l.Exclusive {
			mode = "exclusive"
		}
		if l.Flock {
			call = "flock"
		}
		if l.End != file.LockEnd {
			end = strconv.FormatUint(l.End, 10)
		}
		fmt.Fprintf(&b, "%s\t%s\t%s\t%s\t%d\t%s\t%d-%s\t%d\n", cmp.Or(oneColumn.Replace(l.Path), "?"), state, mode, l.Node, l.PID, call, l.Start, end, uint64(l.Ino))
	}
	return b.Bytes(), nil
}
