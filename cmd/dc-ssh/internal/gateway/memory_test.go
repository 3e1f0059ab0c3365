package gateway

import (
	"runtime"
	"testing"

	"missingos/srv/dc"
)

func TestTheUserWhoseUnreadPacketsFillTheHeapIsDisconnected(t *testing.T) {
	runtime.GC()
	was := maxLiveBytes
	t.Cleanup(func() { maxLiveBytes = was })
	maxLiveBytes = liveBytes() + 6*dc.MiB
	address, _ := new(daemon).listen(t)
	// No command is given, so nobody reads these channels.
	send := func(user string, packets, bytesEach int) (alive func() bool) {
		client := must(logIn(connectFrom(t, "127.0.0.1", address), user))
		channel, _, err := client.OpenChannel("session", nil)
		for i := 0; i < packets && err == nil; i++ {
			_, err = channel.Write(make([]byte, bytesEach))
		}
		return func() bool {
			_, _, err := client.SendRequest("keepalive@openssh.com", true, nil)
			return err == nil
		}
	}
	ada, bob := send("ada", 32, 32*dc.KiB), send("bob", dc.MiB, 1)
	if bob() || !ada() {
		t.Errorf("connected: ada %v, bob %v; want only ada", ada(), bob())
	}
}
