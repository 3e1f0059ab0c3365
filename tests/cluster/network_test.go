package cluster

import "testing"

func TestAClosedListenersPortIsFreeWhileItsSocketIsShared(t *testing.T) {
	n := newNetwork()
	address := n.host(1) + ":0"
	for range 3 {
		lis, err := n.listen(1, address)
		if err != nil {
			t.Fatal(err)
		}
		inherited, err := lis.(listener).File()
		if err != nil {
			t.Fatal(err)
		}
		defer inherited.Close()
		address = lis.Addr().String()
		if err := lis.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
