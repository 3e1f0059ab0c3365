package meta

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// onLoopback starts a cluster whose only node has a loopback address, and stores the token "s".
func onLoopback(t *testing.T) *one {
	o, m := start(t, Config{})
	_, err := m.MintToken(t.Context(), pki.Hash([]byte("s")), time.Hour)
	if err = errors.Join(err, m.Register(t.Context(), "127.0.0.1:7770", "dev", nil)); err != nil {
		t.Fatal(err)
	}
	return o
}

func (o *one) joinAt(t *testing.T, secret, address string, callBack bool) error {
	key, err := pki.CreateKey(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	req := &dcpb.JoinRequest{Name: "second", Address: address, CallBack: callBack}
	if req.Csr, err = pki.NewRequest(key); err != nil {
		t.Fatal(err)
	}
	_, err = o.client(1).Admit(t.Context(), req, pki.Hash([]byte(secret)))
	return err
}

func TestALoopbackAddressIsOnlyForAClusterOnLoopback(t *testing.T) {
	o := onLoopback(t)
	register := func(address string) {
		if err := o.client(1).Register(t.Context(), address, "dev", nil); err != nil {
			t.Fatal(err)
		}
	}
	register("192.0.2.1:7770")
	for _, address := range []string{"127.0.1.1:7770", "[::1]:7770", "localhost:7770"} {
		err := o.joinAt(t, "s", address, false)
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), "loopback") {
			t.Errorf("%s: %v, want it refused as a loopback address", address, err)
		}
	}
	register("[::1]:7770")
	if err := o.joinAt(t, "s", "127.0.1.1:7770", false); err != nil {
		t.Error(err)
	}
}

func TestNobodyIsCalledBackWithoutAValidToken(t *testing.T) {
	o := onLoopback(t)
	lis, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	if err := o.joinAt(t, "s", "127.0.0.1:7771", false); err != nil {
		t.Fatal(err)
	}
	for _, secret := range []string{"wrong", "s"} {
		if err := o.joinAt(t, secret, lis.Addr().String(), true); !errors.Is(err, dc.Denied) {
			t.Errorf("token %q: %v, want denied", secret, err)
		}
	}
	_ = lis.SetDeadline(time.Now().Add(50 * time.Millisecond)) // a connection would be waiting already
	if _, err := lis.Accept(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the leader has connected: %v", err)
	}
}

func TestATokenAdmitsExactlyItsUses(t *testing.T) {
	o, m := start(t, Config{})
	if _, err := m.MintTokenFor(t.Context(), pki.Hash([]byte("s")), time.Hour, 5); err != nil {
		t.Fatal(err)
	}
	var joining sync.WaitGroup
	var admitted atomic.Int32
	for i := range 12 {
		joining.Go(func() {
			if _, err := o.join(t, "s", fmt.Sprint("node", i)); err == nil {
				admitted.Add(1)
			} else if !errors.Is(err, dc.Denied) {
				t.Error(err)
			}
		})
	}
	joining.Wait()
	if got := admitted.Load(); got != 5 {
		t.Errorf("%d nodes were admitted, want 5", got)
	}
	if _, err := m.MintTokenFor(t.Context(), []byte("h"), time.Hour, MaxTokenUses+1); !errors.Is(err, dc.Invalid) {
		t.Errorf("too many uses: %v, want invalid", err)
	}
}

func TestSeveralUsesWaitForTheGate(t *testing.T) {
	_, m := start(t, Config{Format012: func() error { return dc.Unsupported }})
	if _, err := m.MintTokenFor(t.Context(), []byte("h"), time.Hour, 2); !errors.Is(err, dc.Unsupported) {
		t.Errorf("two uses: %v, want unsupported", err)
	}
	if _, err := m.MintTokenFor(t.Context(), []byte("h"), time.Hour, 1); err != nil {
		t.Errorf("one use: %v", err)
	}
}
