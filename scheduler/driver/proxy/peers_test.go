package proxy

import (
	"fmt"
	"testing"
)

func TestAServiceKeepsItsAddressWhilePeersChange(t *testing.T) {
	p := newProxy(Setup{Connect: []string{"cache", "db"}})
	db := HeldAddress(p.Connect, "db")
	p.setPeersLocked(Peers{Connect: []string{"new", "cache"}})
	if _, resolves := p.hostAddress("store"); resolves || p.heldAt(db) != nil {
		t.Error("a service that was removed is still there, or another has its address")
	}
	for i := range 600 { // more than there are addresses
		other := fmt.Sprint("job", i)
		p.setPeersLocked(Peers{Connect: []string{other, "0/db"}, Aliases: map[string]string{"store": "db", "x": other}})
		store, _ := p.hostAddress("store")
		if x, _ := p.hostAddress("x"); store != db || x == db || !HeldRange.Contains(x) {
			t.Fatalf("after %d changes db has moved from %s to %s, and a new service has %s", i, db, store, x)
		}
	}
}
