package proxy

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestEachClientOfAUDPPortGetsItsOwnAnswers(t *testing.T) {
	local := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}
	public, task := must(net.ListenUDP("udp4", local)), must(net.ListenUDP("udp4", local))
	defer public.Close()
	defer task.Close()
	dial := func(_, _ netip.Addr) (net.Conn, error) { return net.Dial("udp4", task.LocalAddr().String()) }
	go newDatagramRelay(public, dial).run()
	deadline, data, clients := time.Now().Add(time.Minute), make([]byte, 10), map[string]net.Conn{}
	for _, name := range []string{"a", "b"} {
		clients[name] = must(net.Dial("udp4", public.LocalAddr().String()))
		defer clients[name].Close()
		must(clients[name].Write([]byte(name)))
	}
	_ = task.SetDeadline(deadline)
	for range clients {
		n, from, err := task.ReadFrom(data)
		must(task.WriteTo(data[:must(n, err)], from))
	}
	for name, c := range clients {
		_ = c.SetDeadline(deadline)
		if got := string(data[:must(c.Read(data))]); got != name {
			t.Errorf("%s got %q", name, got)
		}
	}
}

func TestFlowsAreLimitedAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &datagramRelay{flows: map[netip.AddrPort]*datagramFlow{}, dial: func(_, _ netip.Addr) (net.Conn, error) {
			c, _ := net.Pipe()
			return c, nil
		}}
		client := func(port int) netip.AddrPort { return netip.AddrPortFrom(TaskAddress, uint16(port)) }
		for port := range MaxFlows + 1 {
			r.flowOf(client(port), nil)
			time.Sleep(time.Millisecond)
		}
		check := func(want, kept int) {
			synctest.Wait()
			r.mu.Lock()
			defer r.mu.Unlock()
			if len(r.flows) != want || r.flows[client(0)] != nil || r.flows[client(kept)] == nil {
				t.Errorf("%d flows, want %d with %d and without the first", len(r.flows), want, kept)
			}
		}
		check(MaxFlows, MaxFlows)
		time.Sleep(flowTimeout / 2)
		r.flowOf(client(1), nil)
		time.Sleep(flowTimeout - time.Second)
		check(1, 1)
		time.Sleep(flowTimeout)
	})
}
