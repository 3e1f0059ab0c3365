package shell

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/cmd/dc-ssh/internal/link"
	"missingos/srv/dc/sshwire"
)

const untilHangUp = "trap 'echo HUP >result; exit' HUP; exec 2>&-; echo; while :; do sleep 0.01; done"

func TestOnlyTheGatewayLogsInAndOnlyOnce(t *testing.T) {
	k := startTask(t)
	var strays []net.Conn
	for range maxHandshakes + 1 {
		stray := must(net.Dial("tcp", k.Address))
		defer stray.Close()
		strays = append(strays, stray)
	}
	must(io.ReadAll(strays[0]))
	if _, err := k.dial(newKey()); err == nil {
		t.Fatal("another key has logged in")
	}
	client := k.connect()
	must(io.ReadAll(strays[maxHandshakes]))
	k.check(must(client.NewSession()).Run("true"))
	if _, err := k.dial(k.key); err == nil {
		t.Fatal("a second connection has logged in")
	}
}

// An idleListener never has a connection.
type idleListener struct {
	net.Listener
	closed chan struct{}
}

func (l idleListener) Accept() (net.Conn, error) { <-l.closed; return nil, net.ErrClosed }
func (l idleListener) Close() error              { close(l.closed); return nil }

func TestATaskWithoutAGatewayEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		c, err := awaitGateway(t.Context(), idleListener{closed: make(chan struct{})}, nil)
		if c != nil || err != nil || time.Since(start) != sshwire.TaskWait {
			t.Errorf("got %v, %v after %v", c, err, time.Since(start))
		}
	})
}

func TestTheEndHangsUpCommands(t *testing.T) {
	for _, name := range []string{"disconnect", "SIGTERM", "disconnect with terminal", "SIGTERM with terminal"} {
		t.Run(name, func(t *testing.T) {
			k := startTask(t)
			client := k.connect()
			s := must(client.NewSession())
			if strings.HasSuffix(name, "terminal") {
				s = k.withTerminal(client)
			}
			k.up(s, untilHangUp)
			if strings.HasPrefix(name, "SIGTERM") {
				k.check(k.server.Process.Signal(unix.SIGTERM))
			} else {
				k.check(client.Close())
			}
			k.wait()
			k.equal(k.awaitFile(k.home+"/result"), "HUP\n")
		})
	}
}

func TestAStubbornCommandDoesNotKeepTheTask(t *testing.T) {
	k := startTask(t)
	client := k.connect()
	k.up(must(client.NewSession()), "trap '' HUP; echo; while [ -e /proc/$PPID ]; do sleep 0.1; done; echo on >result")
	k.check(client.Close())
	k.wait()
	k.equal(k.awaitFile(k.home+"/result"), "on\n")
}

func TestReceivedInputIsDeliveredAfterTheEnd(t *testing.T) {
	for _, name := range []string{"channel", "connection"} {
		t.Run(name, func(t *testing.T) {
			k := startTask(t)
			client := k.connect()
			s := must(client.NewSession())
			// yes ends when the server has seen the end.
			stdin, _ := k.up(s, "yes >&2 & echo; wait; wc -c >result")
			const size = 1 << 20
			must(stdin.Write(make([]byte, size)))
			must(s.SendRequest("keepalive@openssh.com", true, nil))
			k.check(map[string]io.Closer{"channel": s, "connection": client}[name].Close())
			k.equal(k.awaitFile(k.home+"/result"), fmt.Sprintln(size))
		})
	}
}

func TestForwarding(t *testing.T) {
	k := startTask(t)
	client := k.connect()
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	for first := range 2 { // either side may finish first
		ends := []net.Conn{must(client.Dial("tcp", listener.Addr().String())), must(listener.Accept())}
		for _, from := range []int{first, 1 - first} {
			defer ends[from].Close()
			must(io.WriteString(ends[from], "hello"))
			k.check(ends[from].(link.Stream).CloseWrite())
			k.equal(string(must(io.ReadAll(ends[1-from]))), "hello")
		}
	}
	// A socket that is bound and does not listen keeps its port from other tests.
	socket := must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0))
	defer unix.Close(socket)
	k.check(unix.Bind(socket, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	_, err := client.Dial("tcp", fmt.Sprint("127.0.0.1:", must(unix.Getsockname(socket)).(*unix.SockaddrInet4).Port))
	if err == nil || !strings.Contains(err.Error(), "connection refused") {
		t.Errorf("got %v, want the reason", err)
	}
}

func TestChannelsAreBounded(t *testing.T) {
	k := startTask(t)
	client := k.connect()
	for range maxChannels {
		must(client.NewSession())
	}
	if _, err := client.NewSession(); err == nil || !strings.Contains(err.Error(), "may have") {
		t.Errorf("got %v, want the limit", err)
	}
}
