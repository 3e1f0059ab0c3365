package dcpb

// The values of AdminLink.State and ClockReply.LinkState. A link that works has the empty state.
const (
	LinkUnreachable = "unreachable"
	LinkSlow        = "slow"
)
