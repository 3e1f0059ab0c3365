package jobspec

const (
	// LowestPortLabel has the lowest port that any user may publish on a node. Nodes of release 0.15 lack it.
	LowestPortLabel = "dc.lowest-port"
	// LowPortWarning begins the warning of a plan whose job may not publish a port on any of its nodes.
	LowPortWarning = "publish: "
)
