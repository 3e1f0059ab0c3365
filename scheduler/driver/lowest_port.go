package driver

import (
	"fmt"
	"os"
)

// UnprivilegedPortFile has the lowest port on which any user may listen, in the network namespace of its reader.
const UnprivilegedPortFile = "/proc/sys/net/ipv4/ip_unprivileged_port_start"

// LowestPort returns the lowest port that any user may publish on this node.
func LowestPort() int {
	first := 1024
	if text, err := os.ReadFile(UnprivilegedPortFile); err == nil {
		_, _ = fmt.Sscan(string(text), &first)
	}
	return first
}
