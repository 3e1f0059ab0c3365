package authclient

import (
	"context"

	"missingos/srv/dc"
)

// UID finds a user by name; dc.NotFound if there is none.
func (c *Client) UID(ctx context.Context, name string) (uint32, error) {
	if c.formats().Check(dc.Format012) != nil { // the leader may not know the service
		return 0, dc.Errorf(dc.NotFound, "", "", "the cluster has no users")
	}
	reply, err := c.read(ctx, "users/"+name, false, "", 0)
	return reply.GetUid(), err
}
