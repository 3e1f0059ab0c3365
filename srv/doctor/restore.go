package doctor

import (
	"path"

	"missingos/srv/dcpb"
)

// JudgeRestore reports a restore that has not brought back all blocks.
func JudgeRestore(st *dcpb.AdminStatusReply) (_ Finding, unfinished bool) {
	return Finding{
		Check: "restore", Level: Problem,
		Text:   "the restore of backup " + path.Base(st.GetRestoring()) + " is unfinished, so files may be unreadable",
		Advice: "Add the other nodes, and then run: dcctl backup restore-blocks DEST",
	}, st.GetRestoring() != ""
}
