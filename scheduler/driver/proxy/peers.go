package proxy

import (
	"maps"
	"math"
	"net/netip"
	"slices"
)

// setPeersLocked replaces the lists. Connections that are open stay so.
func (p *proxy) setPeersLocked(peers Peers) {
	p.peers = peers
	maps.DeleteFunc(p.services, func(_ string, s *service) bool {
		removed := !slices.Contains(peers.Connect, s.item)
		if removed {
			for _, l := range s.listeners {
				l.Close()
			}
			s.endpoints = nil
		}
		return removed
	})
	for _, item := range peers.Connect {
		if _, name := SplitOwner(item); p.services[name] == nil {
			p.services[name] = newService(item, p.numberLocked(name))
		}
	}
}

// numberLocked gives a service the number that it has had, or a new one. Only when there is none left does it get that
// of a service that was removed. There is one then, since connect has fewer items than there are numbers.
func (p *proxy) numberLocked(name string) byte {
	if number, known := p.numbers[name]; known {
		return number
	}
	number := byte(len(p.numbers) + 1)
	if number == math.MaxUint8 {
		for other := range p.numbers {
			if p.services[other] == nil {
				number = p.numbers[other]
				delete(p.numbers, other)
				break
			}
		}
	}
	p.numbers[name] = number
	return number
}

func addressIn(block netip.Prefix, number byte) netip.Addr {
	address := block.Addr().As4()
	address[3] = number
	return netip.AddrFrom4(address)
}

// lookUp finds the service of a name, which may be nil.
func (p *proxy) lookUp(name string) *service {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.services[name]
}

// heldAt finds the service that has an address of HeldRange, or nil.
func (p *proxy) heldAt(address netip.Addr) *service {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.services {
		if s.heldAddress == address {
			return s
		}
	}
	return nil
}

// hostAddress resolves a name of Aliases or Hosts.
func (p *proxy) hostAddress(host string) (netip.Addr, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Only a connection through a proxy has its port mapped.
	mapped := len(p.PortMap) > 0 && p.services[p.Job] != nil
	if job, ok := p.peers.Aliases[host]; ok && job == p.Job && !mapped {
		return TaskAddress, true
	} else if s := p.services[job]; s != nil {
		return s.heldAddress, true
	}
	address, ok := p.Hosts[host]
	return address, ok
}

func (p *proxy) accepted() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peers.Accept
}
