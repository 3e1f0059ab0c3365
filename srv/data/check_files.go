package data

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strconv"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	// CheckFiles is a part of a check that finds the files of some blocks. The request's From has their ids, one after
	// the other. Each finding has a file's inode number as Where, and how much of it is in those blocks as Text.
	CheckFiles = "files"
	// maxCheckedFiles keeps a reply within the size of a message. Only copies that share blocks can exceed it.
	maxCheckedFiles = 1 << 16
)

// checkFiles reads all extents of the group once.
func checkFiles(ctx context.Context, r replica.Replica, ids []byte) (*dcpb.DataCheckReply, error) {
	blocks := map[file.BlockID]bool{}
	for raw := range slices.Chunk(ids, file.BlockIDBytes) {
		id, err := file.ParseBlockID(raw)
		if err != nil {
			return nil, err
		}
		blocks[id] = true
	}
	out := &dcpb.DataCheckReply{}
	err := r.View(ctx, func(rd storage.Reader) error {
		share := data.LoadShare(rd)
		addFiles(out, share, data.BytesIn(rd, blocks), " bytes")
		addFiles(out, share, data.KeptBytesIn(rd, blocks), " bytes that only snapshots have")
		return nil
	})
	return out, err
}

// addFiles adds a finding for each inode that has some of the extents.
func addFiles(out *dcpb.DataCheckReply, share data.Share, extents iter.Seq2[file.Ino, int64], unit string) {
	var last file.Ino
	var bytes int64
	for ino, n := range extents {
		if !share.Owns(ino) { // its slot is being moved, and the other group reports it
			continue
		}
		if ino != last {
			if len(out.Findings) == maxCheckedFiles {
				break
			}
			last, bytes = ino, 0
			out.Findings = append(out.Findings, &dcpb.DataFinding{Where: strconv.FormatUint(uint64(ino), 10)})
		}
		bytes += n
		out.Findings[len(out.Findings)-1].Text = fmt.Sprint(bytes, unit)
	}
}
