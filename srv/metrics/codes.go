package metrics

import (
	"fmt"
	"strconv"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

// addCodes adds the series of a data group's erasure codes.
func (o *observation) addCodes(group string, codes []*dcpb.DataCodeStatus) {
	for _, c := range codes {
		for spare, blocks := range c.Spare {
			o.add(codeBlocks, float64(blocks), group, c.Code, strconv.Itoa(spare))
		}
		o.add(codeSaved, max(float64(c.CopyBytes)-float64(c.PieceBytes), 0), group, c.Code)
		for state, bytes := range map[string]uint64{
			"coded": c.Bytes - c.LeavingBytes, "leaving": c.LeavingBytes, "waiting": c.WaitingBytes,
			"young": c.YoungBytes, "small": c.SmallBytes, "shared": c.SharedBytes,
			"compressed": c.CompressedBytes, "replicas": c.ReplicasBytes,
		} {
			o.add(codeBytes, float64(bytes), group, c.Code, state)
		}
	}
}

// checkCodes raises the alerts about pieces, once their cause has lasted for a time.
func (ob *observer) checkCodes(o *observation, group string, codes []*dcpb.DataCodeStatus, after time.Duration) {
	if lacking := doctor.LackingPieces(codes...); lacking > 0 {
		ob.raise(o, after, alert(Warning, "too-few-pieces", group,
			fmt.Sprintf("%d coded blocks of /dc/data have fewer pieces than they should", lacking),
			"`dcctl data status` shows the repair, and how many further losses they survive"))
	}
	for _, c := range codes {
		if problem, advice := doctor.JudgeCode(c); problem != "" {
			ob.raise(o, after, alert(Warning, "code-needs-nodes", c.Code+"@"+group, problem, advice))
		}
	}
}
