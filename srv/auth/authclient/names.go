package authclient

import (
	"context"
	"encoding/json"
)

// Names gives the names of the users by uid. A leader before 0.14 answers dc.NotFound.
func (c *Client) Names(ctx context.Context) (names map[uint32]string, _ error) {
	text, err := c.Read(ctx, "names.json")
	if err == nil {
		err = json.Unmarshal(text, &names)
	}
	return names, err
}
