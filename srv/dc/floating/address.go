package floating

import (
	"net/netip"
	"strings"

	"missingos/srv/dc"
)

// A Status is an element of /dc/nodes/.dc/addresses.json.
type Status struct {
	Address netip.Prefix `json:"address"`
	Service string       `json:"service"` // empty if the address is for the cluster's endpoints
	State   State        `json:"state"`
	Node    string       `json:"node"` // the holder; empty if there is none
	Problem string       `json:"problem"`
}

// A State says whether an address answers.
type State string

// The states.
const (
	Held     State = "held"
	Moving   State = "moving" // the node has not taken it yet, is giving it up, or is silent
	Unheld   State = "unheld"
	Withheld State = "withheld" // after a restore
	Removing State = "removing"
	Unknown  State = "unknown" // the leader of meta has not answered
)

// Parse reads IP/BITS. It refuses an address that no single machine can have on a network.
func Parse(text string) (netip.Prefix, error) {
	address, err := netip.ParsePrefix(text)
	if err != nil {
		return netip.Prefix{}, dc.Errorf(dc.Invalid, "", "",
			"%.80q is not an address with the length of its subnet, such as 192.0.2.10/24 or 2001:db8::10/64", text)
	}
	ip, why := address.Addr(), ""
	hasEnds := ip.BitLen()-address.Bits() > 1 // RFC 3021 and RFC 6164
	switch {
	case ip.Is4In6():
		why = "write an IPv4 address in its own form"
	case !ip.IsGlobalUnicast():
		why = "it is a loopback, link-local, multicast or unspecified address"
	case address.Bits() == 0:
		why = "its subnet would be every network"
	case hasEnds && address == address.Masked():
		why = "it is the address of the subnet itself"
	case hasEnds && ip.Is4() && !address.Contains(ip.Next()):
		why = "it is the broadcast address of the subnet"
	default:
		return address, nil
	}
	return netip.Prefix{}, dc.Errorf(dc.Invalid, "", "", "%s cannot be a floating address: %s", address, why)
}

// ParseIP reads IP or IP/BITS, for a command that names an address which exists.
func ParseIP(text string) (netip.Addr, error) {
	ip, err := netip.ParseAddr(text)
	if strings.Contains(text, "/") {
		var address netip.Prefix
		address, err = netip.ParsePrefix(text)
		ip = address.Addr()
	}
	if err != nil {
		return netip.Addr{}, dc.Errorf(dc.Invalid, "", "", "%.80q is not an IP address", text)
	}
	return ip, nil
}
