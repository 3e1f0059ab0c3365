package floating

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"missingos/srv/dc/floating"
	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
)

// awaitText waits until what read gives has a text.
func (c *cluster) awaitText(want string, read func() string) {
	c.T.Helper()
	c.Await(want, func() error {
		if got := read(); !strings.Contains(got, want) {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

func (c *cluster) alerts() string {
	out, _ := c.try(1, "alerts") // it fails if there are any
	return out
}

func TestWrongAddressesAndCallersAreRefused(t *testing.T) {
	c := newCluster(t, nil)
	c.Nets[2].Sh("ip address add 10.77.0.22/24 dev eth0")
	c.refused("answers for it", "address", "add", client4+"/24")
	c.refused("answers for it", "address", "add", client6+"/64")
	c.refused("is in use", "address", "add", "10.77.0.22/24")
	c.refused("the address of the node n3", "address", "add", netns.Address(3)+"/24")
	c.refused("it has no address in 192.0.2.0/24", "address", "add", "192.0.2.10/24")
	c.refused("broadcast", "address", "add", "10.77.0.255/24")
	c.refused("with the length of its subnet", "address", "add", "10.77.0.100")
	c.refused("no floating address", "address", "rm", "10.77.0.100")
	c.refused("no floating address", "address", "move", "10.77.0.100", "n1")
	if out := c.dcctl(1, "address", "ls", "--json"); out != "" {
		t.Errorf("a refused address is listed: %s", out)
	}

	t.Log("only a node on the subnet holds an address")
	far := netip.MustParsePrefix("10.78.0.100/24")
	c.Nets[3].Sh("ip address add 10.78.0.3/24 dev eth0")
	_, err := c.Sh("echo add-address " + far.String() + " > nodes/.dc/ctl")
	c.must(err)
	if node := c.holder(1, far); node != 3 {
		t.Errorf("n%d holds %s", node, far)
	}
	c.refused("it has no address in 10.78.0.0/24", "address", "move", far.Addr().String(), "n1")
	c.refused("there is no node", "address", "move", far.Addr().String(), "n9")
	c.Nets[3].Sh("ip address del 10.78.0.3/24 dev eth0")
	c.awaitText("address-unheld", c.alerts)
	if with := c.machinesWith(far); len(with) > 0 {
		t.Errorf("%v have %s without its subnet", with, far)
	}

	t.Log("a user may look, but not change")
	const asUser = "setpriv --reuid 1234 --regid 1234 --clear-groups "
	if out, err := c.Sh(asUser + "cat nodes/.dc/addresses"); err != nil || !strings.Contains(out, far.String()) {
		t.Errorf("a user reads %q, %v", out, err)
	}
	if _, err := c.Sh(asUser + "sh -c 'echo rm-address 10.78.0.100 > nodes/.dc/ctl'"); err == nil {
		t.Error("a user has removed an address")
	}
	c.dcctl(1, "address", "rm", far.Addr().String())
	for _, want := range []string{"add-address " + far.String(), "rm-address 10.78.0.100"} {
		c.awaitText(want, func() string {
			out, _ := c.Sh("cat auth/audit")
			return out
		})
	}
	c.Await("the end of the alert", func() error {
		if out := c.alerts(); strings.Contains(out, "address-unheld") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}

func TestTheHookIsToldOfEachMoveAndItsFailureIsAnAlert(t *testing.T) {
	dir := t.TempDir()
	hook, calls, broken := filepath.Join(dir, "hook"), filepath.Join(dir, "calls"), filepath.Join(dir, "broken")
	script := fmt.Sprintf("#!/bin/sh\ntest ! -e %s || exit 3\necho $DC_NODE \"$@\" >> %s\n", broken, calls)
	if err := os.WriteFile(hook, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, func(int) []string { return []string{"--address-hook", hook} })
	readCalls := func() string {
		text, _ := os.ReadFile(calls)
		return strings.Join(slices.Sorted(strings.Lines(string(text))), "")
	}
	c.refused("answers for it", "address", "add", client4+"/24")
	c.dcctl(1, "address", "add", front4.String())
	c.move(1, front4)
	c.move(2, front4)
	c.dcctl(1, "node", "restart", "n2")
	c.holder(1, front4)
	c.awaitText("n1 leave 10.77.0.100 eth0\nn1 take 10.77.0.100 eth0\nn2 take 10.77.0.100 eth0\n", readCalls)
	if got := readCalls(); strings.Count(got, "n2") != 1 {
		t.Errorf("a restart has run the hook:\n%s", got)
	}

	c.must(os.WriteFile(broken, nil, 0o644))
	c.move(3, front4)
	c.awaitText("address-hook-failing", c.alerts)
	c.awaitText("the address hook fails on n3: exit status 3", func() string { return c.dcctl(1, "address", "ls") })
	c.must(os.Remove(broken))
	c.awaitText("n2 leave", readCalls)
	c.awaitText("n3 take", readCalls)
	c.holder(1, front4)
	c.Stop(3)
	if got := readCalls(); !strings.Contains(got, "n3 leave") {
		t.Errorf("a daemon has stopped before its hook:\n%s", got)
	}
}

func TestARestoredClusterClaimsItsAddressesOnlyWhenItIsTold(t *testing.T) {
	c := newCluster(t, nil)
	c.dcctl(1, "address", "add", front4.String())
	c.dcctl(1, "address", "add", service4.String(), "--service", "peer")
	backup := filepath.Join(c.Dir, "backup")
	c.dcctl(1, "backup", "create", backup)
	c.Restore(backup)
	for _, address := range []netip.Prefix{front4, service4} {
		c.Await("a withheld address", func() error {
			if s, err := c.status(0, address); s.State != floating.Withheld {
				return fmt.Errorf("%+v, %v", s, err)
			}
			return nil
		})
	}
	c.Await("the end of the old lease", func() error {
		if with := c.machinesWith(front4); len(with) > 0 {
			return fmt.Errorf("%v have it", with)
		}
		return nil
	})

	c.Nets[1].Sh("ip address add %s dev eth0", front4) // as the old cluster would, if it were running
	if _, err := c.try(0, "address", "resume"); err == nil || !strings.Contains(err.Error(), "answers for it") {
		t.Errorf("an address that is in use was claimed: %v", err)
	}
	if slices.Contains(c.AddressesOf(0)(), front4.Addr()) {
		t.Fatal("the restored cluster has taken the address")
	}
	c.Nets[1].Sh("ip address del %s dev eth0", front4)
	c.dcctl(0, "address", "resume")
	c.holder(0, front4)
	if s, err := c.status(0, service4); s.Service != "peer" || s.State != floating.Unheld {
		t.Errorf("the address of the service is %+v, %v", s, err)
	}
	settings, err := c.Run("cat", daemons.Mount(c.Dir, 0)+"/nodes/.dc/ctl")
	if want := "add-address 10.77.0.100/24\nadd-address 10.77.0.101/24 service peer\n"; settings != want {
		t.Errorf("ctl has %q, %v; want %q", settings, err, want)
	}
}

func TestANodeDoesNotTakeAFloatingAddressForItsOwn(t *testing.T) {
	var flags atomic.Pointer[[]string] // of n2
	flags.Store(&[]string{})
	c := newCluster(t, func(node int) []string {
		if node == 2 {
			return *flags.Load()
		}
		return nil
	})
	c.dcctl(1, "address", "add", front4.String())
	c.move(2, front4)

	t.Log("it starts when the machine has only that address")
	start := c.Terminate(2)
	c.Nets[2].Sh("ip address del %s/24 dev eth0; ip address del fd77::2/64 dev eth0; ip route add 10.77.0.0/24 dev eth0",
		netns.Address(2))
	flags.Store(&[]string{"--listen", ":7770"})
	before := len(c.Log(2))
	start()
	c.awaitText("node runs", func() string { return c.Log(2)[before:] })
	if log := c.Log(2)[before:]; strings.Contains(log, "address="+front4.Addr().String()+":") {
		t.Errorf("the node has taken it:\n%s", log)
	}

	t.Log("it is told to advertise it")
	c.Kill(2)
	out, err := output(c.Nets[2].Command("timeout", "120", c.Program("dcd"), "run", "--dir", daemons.StateDir(c.Dir, 2),
		"--reserve", "512M", "--advertise", front4.Addr().String()+":7770"))
	if err == nil || !strings.Contains(err.Error(), "it is a floating address") {
		t.Errorf("got %q, %v", out, err)
	}
}
