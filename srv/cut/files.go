package cut

import (
	"context"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	// MaxNamedBlocks is how many blocks one call of Files looks for.
	MaxNamedBlocks = 100_000
	// filesTimeout allows for reading the extents of all files.
	filesTimeout = 10 * time.Minute
)

// A File has some of its bytes in certain blocks. Path may lie in a trash or a snapshot.
type File struct {
	Path  string `json:"path"`
	Bytes int64  `json:"bytes"`
}

// Files names the files of the cut that have bytes in the blocks, by path. more counts those that the reply has no room
// for. The data groups must not have been released.
func (c *Cut) Files(ctx context.Context, blocks []file.BlockID) (files []File, more int, _ error) {
	req := &cutpb.FilesRequest{Cut: c.id}
	for _, g := range c.Groups {
		if g.Kind == dc.KindData {
			req.Groups = append(req.Groups, uint64(g.ID))
		}
	}
	for _, id := range blocks[:min(len(blocks), MaxNamedBlocks)] {
		req.Blocks = append(req.Blocks, id.Bytes())
	}
	ctx, cancel := context.WithTimeout(ctx, filesTimeout)
	defer cancel()
	reply, err := c.client.Files(ctx, req, largeReply)
	for _, f := range reply.GetFiles() {
		files = append(files, File{string(f.Path), f.Bytes})
	}
	if err = callError(err); dc.KindOf(err) == dc.Unsupported {
		err = dc.Errorf(dc.Unsupported, "", "", "the daemon is older than 0.13")
	}
	return files, int(reply.GetMore()), err
}
