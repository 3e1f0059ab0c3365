package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// awaitPieces waits until coded blocks can do without one more node. Where waiting would not help, it warns. It runs
// once for all nodes: a restart loses no piece, and each new leader would have to count its blocks first.
func (r *restart) awaitPieces(ctx context.Context) error {
	countedBy := time.Now().Add(min(r.timeout, blockCountWait))
	var st *dcpb.DataCareReply
	err := r.await(ctx, r.timeout, func() (reason string, err error) {
		err = r.daemon.call(ctx, adminTimeout, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
			st, err = dcpb.NewAdminClient(cc).DataStatus(ctx, &dcpb.AdminDataStatusRequest{Header: &dcpb.Header{}})
			return err
		})
		switch {
		case errors.Is(err, dc.Unsupported), errors.Is(err, dc.Denied): // the restart itself decides about these
			return "", nil
		case err != nil:
			return fmt.Sprintf("the state of the blocks is unknown: %v", err), nil
		case st.CountedMs == 0 && time.Now().Before(countedBy):
			return "the blocks are being counted", nil
		}
		return awaitedPieces(st), nil
	})
	if err != nil || st == nil {
		return err
	}
	if blocks := withoutSpare(st); blocks > 0 {
		fmt.Fprintf(r.env.Stderr, "dcctl: warning: %d blocks have no copy or piece to spare, and cannot be read "+
			"while one of their nodes restarts\n", blocks)
	} else if st.CountedMs == 0 {
		fmt.Fprintln(r.env.Stderr, "dcctl: warning: the blocks are still being counted, so it is unknown whether all "+
			"can be read while a node restarts")
	}
	return nil
}

// awaitedPieces says which blocks will have a piece to spare only after their repair, or is empty.
func awaitedPieces(st *dcpb.DataCareReply) string {
	for _, c := range st.Codes {
		if len(c.Spare) > 0 && c.Spare[0] > 0 && c.Short == 0 {
			return fmt.Sprintf("%d blocks of code %s need all the pieces that they have left, "+
				"and `dcctl data status` shows their repair", c.Spare[0], c.Code)
		}
	}
	return ""
}

// withoutSpare counts the blocks that would survive no further loss.
func withoutSpare(st *dcpb.DataCareReply) (blocks uint64) {
	for _, c := range st.Copies {
		if c.Copies == 1 {
			blocks += c.Blocks
		}
	}
	for _, c := range st.Codes {
		if len(c.Spare) > 0 {
			blocks += c.Spare[0]
		}
	}
	return blocks
}
