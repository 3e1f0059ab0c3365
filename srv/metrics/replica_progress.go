package metrics

import (
	"fmt"
	"slices"
	"time"

	"missingos/srv/tree"
)

// transferStallTime is how long a transfer of a group's state may make no progress before it is an alert.
const transferStallTime = 5 * time.Minute

// checkReplicaProgress checks the transfer to a replica of this node, and the last comparison by it.
func (ob *observer) checkReplicaProgress(o *observation, st tree.ReplicaStatus) {
	if name := ob.env.Name; st.TransferStalled >= transferStallTime {
		ob.raise(o, 0, alert(Warning, "transfer-stalled", st.Name+"@"+name,
			fmt.Sprintf("the transfer of the group's state to %s has made no progress for %d minutes",
				name, st.TransferStalled/time.Minute),
			"check the free space and the log of "+name+", and its links to the nodes in "+
				"`dcctl group show "+st.Name+"`"))
	}
	if st.Undecided {
		ob.raise(o, 0, alert(Warning, "replica-damaged", st.Name,
			"the replicas differ and no majority agrees, so none is being rebuilt",
			"bring back any replica that is down, and run `dcctl group check "+st.Name+"`"))
	}
	for _, id := range st.Uncompared {
		// A replica that is down, or is still being added, is reported as too-few-replicas.
		if m, ok := ob.env.Directory.Member(id); ok && (m.Down || m.Removed) || !slices.Contains(st.VoterNodes, id) {
			continue
		}
		name := ob.nodeName(id)
		ob.raise(o, settleTime, alert(Warning, "comparison-unfinished", st.Name+"@"+name,
			"the replica on "+name+" did not finish the last comparison, so its content is unverified",
			"run `dcctl group check "+st.Name+"`, which compares again and shows the cause"))
	}
}
