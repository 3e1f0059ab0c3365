package address

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestAHookIsKilledWithItsChildrenAtItsDeadline(t *testing.T) {
	program := filepath.Join(t.TempDir(), "hook")
	script := "#!/bin/sh\nsleep 600 &\nhead -c 100000 /dev/zero | tr '\\0' x\necho \" $!\"\nwait\n"
	if err := os.WriteFile(program, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	k := NewHook(program, "n1", slog.New(slog.DiscardHandler), nil)
	var output, child string
	for k.timeout = 100 * time.Millisecond; child == ""; k.timeout *= 2 { // until the script gets as far as its wait
		var err error
		output, err = k.runOnce(t.Context())
		if err == nil || !strings.Contains(err.Error(), "killed after") || len(output) > maxHookOutput {
			t.Fatalf("got %d bytes and %v", len(output), err)
		}
		_, child, _ = strings.Cut(output, " ")
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		status, err := os.ReadFile("/proc/" + child + "/status")
		if err != nil || strings.Contains(string(status), "(zombie)") {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the hook's child still runs:\n%s", status)
		}
	}
}

func TestAHookTakesNoAddressAfterItsLease(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\ntest $1 = leave || exec sleep 600\ntouch " + dir + "/left\n"
	if err := os.WriteFile(dir+"/hook", []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	k := NewHook(dir+"/hook", "n1", slog.New(slog.DiscardHandler), nil)
	k.timeout = time.Hour
	var running sync.WaitGroup
	running.Go(func() { k.Run(t.Context()) })
	t.Cleanup(running.Wait)
	k.take(netip.MustParseAddr(ip), "eth0", true, 200*time.Millisecond)
	for deadline := time.Now().Add(time.Minute); k.inUse(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the hook is still taking the address")
		}
	}
	if _, err := os.Stat(dir + "/left"); err != nil {
		t.Error(err)
	}
}
