package ctl

import (
	"context"
	"fmt"
	"io"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

// stuckPiecesEvery is how often a drain that moves no block asks whether pieces are the cause.
const stuckPiecesEvery = 2 * time.Second

// writeCodes writes a paragraph with two columns for each erasure code.
func writeCodes(w io.Writer, st *dcpb.DataCareReply, groups []*dcpb.AdminGroup) {
	for _, c := range st.Codes {
		fmt.Fprintf(w, "\ncode %s\n", c.Code)
		for _, line := range doctor.DescribeCode(c, st.Stores, groups) {
			fmt.Fprintf(w, "  %s\t%s\n", line.Label, line.Text)
		}
	}
}

// stuckPieces follows the pieces that keep a drain from finishing.
type stuckPieces struct {
	blocks  uint64    // on the node
	since   time.Time // when that changed, or the last question
	reasons string    // one line for each code
}

// update takes the number of blocks on the node, and tells on standard error of reasons that are new.
func (s *stuckPieces) update(ctx context.Context, env *Env, blocks uint64) {
	if blocks != s.blocks || blocks == 0 {
		*s = stuckPieces{blocks: blocks, since: time.Now()}
	}
	if time.Since(s.since) < stuckPiecesEvery {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	var st *dcpb.DataCareReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		st, err = c.DataStatus(ctx, &dcpb.AdminDataStatusRequest{Header: &dcpb.Header{}})
		return err
	})
	if s.since = time.Now(); err != nil { // the drain does not depend on the answer
		return
	}
	reasons := ""
	for _, c := range st.Codes {
		if problem, advice := doctor.JudgeCode(c); c.Stuck > 0 {
			reasons += fmt.Sprintf("code %s: %s: %s\n", c.Code, problem, advice)
		}
	}
	if reasons != "" && reasons != s.reasons {
		fmt.Fprint(env.Stderr, "dcctl: ", reasons)
	}
	s.reasons = reasons
}
