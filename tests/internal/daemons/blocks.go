package daemons

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
)

// DataStatus returns what `dcctl data status` says on a node, also if its exit status reports missing copies.
func (c *Cluster) DataStatus(node int) (*dcpb.DataCareReply, error) {
	st := &dcpb.DataCareReply{}
	out, err := c.Dcctl(node, "data", "status", "--json")
	if bad := protojson.Unmarshal([]byte(out), st); bad != nil {
		return nil, fmt.Errorf("n%d has no status of its data: %v, %v", node, bad, err)
	}
	return st, nil
}

// An Extent is a line of a file in .dc/pieces.
type Extent struct {
	Bytes int
	Block string
	Nodes []string
	Code  string // empty if the block has copies
}

// Extents parses a file in .dc/pieces.
func Extents(where string) (all []Extent) {
	for line := range strings.Lines(where) {
		var e Extent
		var offset, nodes string
		_, _ = fmt.Sscan(line, &offset, &e.Bytes, &e.Block, &nodes, &e.Code) // the last column is optional
		e.Nodes = strings.Split(nodes, ",")
		all = append(all, e)
	}
	return all
}
