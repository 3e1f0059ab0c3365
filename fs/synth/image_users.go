package synth

import (
	"slices"

	"missingos/srv/dc"
)

// Guest returns the task that the connection belongs to, or nil.
func (d *Door) Guest() *Guest { return d.guest }

// HasRange tells whether the task is an image whose users have a range of the host's ids. g may be nil.
func (g *Guest) HasRange() bool { return g != nil && dc.IsImageID(g.RootID) }

// InRange tells whether an id of the host is that of a user or group in the task's image. g may be nil.
func (g *Guest) InRange(id uint32) bool { return g != nil && dc.InImageRange(g.RootID, id) }

// InGroup tells whether the task has a group in /dc.
func (g *Guest) InGroup(gid uint32) bool { return gid == g.GID || slices.Contains(g.Groups, gid) }
