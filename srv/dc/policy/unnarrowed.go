package policy

import "missingos/srv/dc"

// Unnarrowed returns p without the limit of its grants. It is for asking the rules about what a granted file shows.
func Unnarrowed(p dc.Principal) dc.Principal {
	if p.Via != nil && p.Via.Narrowed {
		via := *p.Via
		via.Narrowed, via.Only = false, nil
		p.Via = &via
	}
	return p
}
