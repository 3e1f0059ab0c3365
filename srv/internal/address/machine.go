package address

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/internal/hostaddr"
)

// probeTimes are how long a node waits for another machine's answer. That of a free address adds to every failover.
var probeTimes = map[pb.CheckRequest_Probe]time.Duration{
	pb.CheckRequest_PROBE_NEW:  600 * time.Millisecond,
	pb.CheckRequest_PROBE_FREE: 200 * time.Millisecond,
}

// A Machine is the network of a node.
type Machine interface {
	// Check says why the machine cannot hold an address, and who has it already.
	Check(ctx context.Context, address netip.Prefix, probe pb.CheckRequest_Probe) (unusable, conflict string)
	// Hold gives the machine the address, which it loses by itself within the time that is left. It returns the name
	// of the interface, and whether the address was missing there.
	Hold(address netip.Prefix, left func() time.Duration) (link string, added bool, err error)
	Announce(address netip.Prefix) error
	Drop(ip netip.Addr) error
}

// Kernel is the real [Machine].
type Kernel struct {
	// Cloud says that the network may answer ARP for addresses which no machine has.
	Cloud bool
}

var _ Machine = Kernel{}

// Check implements Machine.
func (k Kernel) Check(ctx context.Context, address netip.Prefix, probe pb.CheckRequest_Probe,
) (unusable, conflict string) {
	ip := address.Addr()
	table, err := hostaddr.Read()
	if err != nil {
		return err.Error(), ""
	}
	if table.Owns(ip) || table.Floats(ip) && probe != pb.CheckRequest_PROBE_UNSPECIFIED {
		return "", "its machine has that address already"
	}
	link, err := table.LinkFor(address)
	if err == nil {
		err = hostaddr.Permitted()
	}
	if err != nil {
		return err.Error(), ""
	}
	if probe == pb.CheckRequest_PROBE_UNSPECIFIED {
		return "", ""
	}
	other, err := link.Probe(ip, probeTimes[probe])
	switch certain := probe == pb.CheckRequest_PROBE_NEW && !k.Cloud; {
	case err != nil:
		return err.Error(), ""
	case other != nil && (certain || hostaddr.AnswersTCP(ctx, ip, probeTimes[probe])):
		return "", fmt.Sprintf("the machine with the hardware address %s answers for it on %s", other, link.Name)
	}
	return "", ""
}

// Hold implements Machine.
func (Kernel) Hold(address netip.Prefix, left func() time.Duration) (_ string, added bool, _ error) {
	ip := address.Addr()
	table, err := hostaddr.Read()
	if err != nil {
		return "", false, err
	}
	if table.Owns(ip) {
		return "", false, errors.New("its machine has been given that address by somebody else")
	}
	link, err := table.LinkFor(address)
	if err != nil {
		return "", false, err
	}
	added = !table.InPlace(link, ip)
	if added && table.Floats(ip) {
		if err := hostaddr.Drop(ip); err != nil {
			return "", false, err
		}
	}
	return link.Name, added, link.Keep(ip, left())
}

// Announce implements Machine.
func (Kernel) Announce(address netip.Prefix) error {
	table, err := hostaddr.Read()
	if err != nil {
		return err
	}
	link, err := table.LinkFor(address)
	if err != nil {
		return err
	}
	return link.Announce(address.Addr())
}

// Drop implements Machine.
func (Kernel) Drop(ip netip.Addr) error { return hostaddr.Drop(ip) }
