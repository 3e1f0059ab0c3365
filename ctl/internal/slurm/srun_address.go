package slurm

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"time"

	"missingos/srv/dc/chans"
)

// addressTimeout bounds the search for srun's address. Few programs use that, so a step also starts without it.
const addressTimeout = 5 * time.Second

// launchAddress returns the IP address of the node on which srun runs, its name if that does not resolve, or "".
func (s *step) launchAddress(ctx context.Context, mount string) string {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	host := s.e.getenv("DC_ADDRESS")
	if s.local < 0 || net.ParseIP(host).IsUnspecified() { // only a task on its node's network has the node's address
		var found string
		_, err := chans.Await(ctx, 0, func() (err error) {
			found, err = nodeHost(mount)
			return err
		})
		if err != nil {
			return ""
		}
		host = found
	}
	if addresses, _ := net.DefaultResolver.LookupHost(ctx, host); len(addresses) > 0 {
		return addresses[0]
	}
	return host
}

// nodeHost returns the host of the node that serves a mount.
func nodeHost(mount string) (string, error) {
	var node struct{ Node, Address string }
	read := func(names ...string) error {
		text, err := os.ReadFile(filepath.Join(mount, filepath.Join(names...)))
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &node)
	}
	if err := read(".dc/whoami.json"); err != nil {
		return "", err
	}
	if err := read("nodes", node.Node, "status.json"); err != nil {
		return "", err
	}
	host, _, err := net.SplitHostPort(node.Address)
	return host, err
}
