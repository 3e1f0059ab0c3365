// Package delayed lets a benchmark that runs under tests/bench/delay say which traffic passes between nodes.
package delayed

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
)

const (
	// Variable holds the round trip in the environment of a program that runs under tests/bench/delay.
	Variable = "DC_BENCH_RTT"
	// Table is the routing table that delays packets. Rules with this number as their priority choose it.
	Table = "100"
)

// RoundTrip is the time that is added, such as "1ms". It is empty outside tests/bench/delay.
func RoundTrip() string { return os.Getenv(Variable) }

// Add delays TCP to and from the ports of these addresses, also on connections that are open. Outside tests/bench/delay
// it does nothing.
func Add(addresses ...string) error {
	if RoundTrip() == "" {
		return nil
	}
	var commands []string
	for _, address := range addresses {
		_, port, err := net.SplitHostPort(address)
		if err != nil {
			return err
		}
		for _, end := range []string{"sport", "dport"} {
			commands = append(commands,
				fmt.Sprintf("rule add priority %s iif lo ipproto tcp %s %s table %[1]s", Table, end, port))
		}
	}
	return IP(commands...)
}

// IP runs commands of ip(8).
func IP(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip: %w: %s", err, out)
	}
	return nil
}
