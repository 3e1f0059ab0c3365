package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/floating"
)

const (
	addressesDir = "nodes/.dc"
	// holderTimeout is how long `address add` waits for a holder that serves everything.
	holderTimeout = 10 * time.Second
	// dropTimeout is how long `address rm` waits. It is above the longest lease and an election.
	dropTimeout = 2 * dc.JobRestartLease
	// floatingRow stands in the column of the node, in the status of an endpoint.
	floatingRow = "(floating)"
)

func addressCommands() []*Command {
	run := func(arguments int, verb func(context.Context, endpoint, any, []string) error,
	) func(context.Context, *Env, any, []string) error {
		return endpointRun("address", "floating addresses", arguments, verb)
	}
	const tools = "\nWith plain tools: "
	return []*Command{
		{
			Noun: "address", Verb: "add", Args: "IP/BITS",
			Short: "give the cluster an address that one full member holds at a time",
			Long: "BITS is the length of the subnet, in which the holder must have an address of its own. The " +
				"ingress, SSH, S3, Kafka, etcd, DNS and the web page answer at it. With --service it follows a ready " +
				"task of that service instead. An address that another machine answers for is refused. Run the " +
				"command again to change BITS or the service. It waits briefly for a holder, and warns if there is " +
				"none. See dc-addresses(7)." + tools + "echo add-address IP/BITS [service NAME] > /dc/nodes/.dc/ctl",
			Example: "dcctl address add 192.0.2.10/24\ndcctl address add 192.0.2.11/24 --service postgres",
			Flags: func(fs *flag.FlagSet) any {
				return fs.String("service", "", "keep the address on a node where a task of the service `NAME` is ready")
			},
			Run: run(1, addAddress),
		},
		{
			Noun: "address", Verb: "ls", Short: "list the floating addresses and their holders",
			Long: "PROBLEM says why an address has no holder, or what its holder lacks." + tools +
				"cat /dc/nodes/.dc/addresses",
			Example: "dcctl address ls", Run: run(0, listAddresses),
		},
		{
			Noun: "address", Verb: "move", Args: "IP NODE", Short: "hand a floating address over to a node",
			Long: "The connections to the address end. It stays on that node until there is a reason to move it." +
				tools + "echo move-address IP NODE > /dc/nodes/.dc/ctl",
			Example: "dcctl address move 192.0.2.10 node2", Run: run(2, moveAddress),
		},
		{
			Noun: "address", Verb: "rm", Args: "IP", Short: "give a floating address up",
			Long: "The command waits until no node has the address." + tools +
				"echo rm-address IP > /dc/nodes/.dc/ctl",
			Example: "dcctl address rm 192.0.2.10", Run: run(1, removeAddress),
		},
		{
			Noun: "address", Verb: "resume", Short: "claim the floating addresses of a restored cluster",
			Long: "Stop the old cluster first. An address that a machine still answers for stays withheld, and the " +
				"command fails. `dcctl address add` claims a single one.",
			Example: "dcctl address resume", Run: run(0, resumeAddresses),
		},
	}
}

func (e endpoint) addresses() (all []floating.Status, _ error) {
	err := readStatus(e.path(addressesDir+"/addresses"), &all)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("this node's daemon is too old for floating addresses; see `dcctl upgrade status`")
	}
	return all, err
}

func (e endpoint) tellAddresses(words ...string) error {
	if _, err := os.Stat(e.path(addressesDir)); errors.Is(err, fs.ErrNotExist) {
		_, err = e.addresses()
		return err
	}
	return tellJob(e.path(addressesDir), strings.Join(words, " "))
}

func (e endpoint) printAddresses(all []floating.Status) error {
	t := &table{columns: []string{"address", "service", "state", "node", "problem"}}
	for _, s := range all {
		if e.JSON {
			if err := json.NewEncoder(e.Stdout).Encode(s); err != nil {
				return err
			}
		}
		t.rows = append(t.rows, []string{
			s.Address.String(), cmp.Or(s.Service, "-"), string(s.State), cmp.Or(s.Node, "-"), cmp.Or(s.Problem, "-"),
		})
	}
	if e.JSON {
		return nil
	}
	return t.print(e.Stdout, false)
}

func listAddresses(_ context.Context, e endpoint, _ any, _ []string) error {
	all, err := e.addresses()
	if err != nil {
		return err
	}
	return e.printAddresses(all)
}

// awaitAddresses returns the states of some addresses once all are as wanted, or after the timeout.
func (e endpoint) awaitAddresses(ctx context.Context, ips []netip.Addr, timeout time.Duration,
	wanted func(floating.Status) bool,
) ([]floating.Status, error) {
	defer e.showLine("")
	for began := time.Now(); ctx.Err() == nil; time.Sleep(lookEvery) {
		all, err := e.addresses()
		all = slices.DeleteFunc(all, func(s floating.Status) bool { return !slices.Contains(ips, s.Address.Addr()) })
		pending := slices.IndexFunc(all, func(s floating.Status) bool { return !wanted(s) })
		if err != nil || pending < 0 || time.Since(began) > timeout {
			return all, err
		}
		e.showLine(fmt.Sprint(all[pending].Address, " ", all[pending].State, " ", all[pending].Problem))
	}
	return nil, ctx.Err()
}

// reportHolders waits for the holders of new addresses, and prints them.
func (e endpoint) reportHolders(ctx context.Context, ips ...netip.Addr) error {
	all, err := e.awaitAddresses(ctx, ips, holderTimeout, func(s floating.Status) bool {
		if s.Service != "" && s.State == floating.Unheld { // its task may take any time
			listed, _ := os.ReadFile(e.path("svc/" + s.Service))
			return len(listed) == 0 && s.Problem != ""
		}
		return s.State == floating.Held && s.Problem == ""
	})
	if err != nil {
		return err
	}
	for _, s := range all {
		if s.State != floating.Held {
			fmt.Fprintf(e.Stderr, "warning: %s has no holder yet: %s\n", s.Address.Addr(), s.Problem)
		}
	}
	return e.printAddresses(all)
}

func addWords(address netip.Prefix, service string) []string {
	if service == "" {
		return []string{"add-address", address.String()}
	}
	return []string{"add-address", address.String(), "service", service}
}

func addAddress(ctx context.Context, e endpoint, opts any, args []string) error {
	service := *opts.(*string)
	address, err := floating.Parse(args[0])
	if err != nil {
		return usagef("%v", err)
	}
	if err := jobspec.CheckName(service); service != "" && err != nil {
		return usagef("--service %v", err)
	}
	if err := e.tellAddresses(addWords(address, service)...); err != nil {
		return err
	}
	return e.reportHolders(ctx, address.Addr())
}

func resumeAddresses(ctx context.Context, e endpoint, _ any, _ []string) error {
	all, err := e.addresses()
	if err != nil {
		return err
	}
	var ips []netip.Addr
	var failures error
	for _, s := range all {
		if s.State == floating.Unknown {
			return errors.New(s.Problem)
		}
		if s.State != floating.Withheld {
			continue
		}
		if err := e.tellAddresses(addWords(s.Address, s.Service)...); err != nil {
			failures = errors.Join(failures, err)
		} else {
			ips = append(ips, s.Address.Addr())
		}
	}
	return errors.Join(e.reportHolders(ctx, ips...), failures)
}

func moveAddress(ctx context.Context, e endpoint, _ any, args []string) error {
	ip, err := floating.ParseIP(args[0])
	if err != nil {
		return usagef("%v", err)
	}
	if len(strings.Fields(args[1])) != 1 {
		return usagef("%q is not the name of a node", args[1])
	}
	if err := e.tellAddresses("move-address", ip.String(), args[1]); err != nil {
		return err
	}
	all, err := e.awaitAddresses(ctx, []netip.Addr{ip}, 0, func(floating.Status) bool { return true })
	if err != nil {
		return err
	}
	return e.printAddresses(all)
}

func removeAddress(ctx context.Context, e endpoint, _ any, args []string) error {
	ip, err := floating.ParseIP(args[0])
	if err != nil {
		return usagef("%v", err)
	}
	if err := e.tellAddresses("rm-address", ip.String()); err != nil {
		return err
	}
	left, err := e.awaitAddresses(ctx, []netip.Addr{ip}, dropTimeout, func(floating.Status) bool { return false })
	if err == nil && len(left) > 0 {
		err = fmt.Errorf("%s is still listed, as %s; see `dcctl address ls`", ip, left[0].State)
	}
	return err
}

// floatingEndpoints gives the places at which an endpoint answers through the floating addresses. Each row has a node
// and its HOST:PORT or URL. It gives none if they cannot be read, since the nodes' own are still of use.
func (e endpoint) floatingEndpoints(rows [][]string) (places []string) {
	if len(rows) == 0 {
		return nil
	}
	all, _ := e.addresses()
	for _, s := range all {
		for _, row := range rows {
			if s.Service == "" && s.State != floating.Removing && row[0] == s.Node {
				places = append(places, withHost(row[1], s.Address.Addr()))
			}
		}
	}
	return places
}

func withHost(place string, ip netip.Addr) string {
	if u, err := url.Parse(place); err == nil && strings.Contains(place, "://") {
		return u.Scheme + "://" + net.JoinHostPort(ip.String(), u.Port())
	}
	_, port, _ := net.SplitHostPort(place)
	return net.JoinHostPort(ip.String(), port)
}

// withFloatingRows adds the rows of [endpoint.floatingEndpoints].
func (e endpoint) withFloatingRows(rows [][]string) [][]string {
	for _, place := range e.floatingEndpoints(rows) {
		rows = append(rows, []string{floatingRow, place})
	}
	return rows
}
