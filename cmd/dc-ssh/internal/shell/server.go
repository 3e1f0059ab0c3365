package shell

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/cmd/dc-ssh/internal/link"
	"missingos/srv/dc/sshwire"
)

const (
	// maxChannels bounds the sessions and forwarded connections that are open at once.
	maxChannels = 1024
	// finishTime is how long a command may work on its input after the connection has ended.
	finishTime = 3 * time.Second
	// hangUpTime is how long a command may take to handle SIGHUP. With finishTime it fits in the task's grace period.
	hangUpTime = time.Second

	portVariable = "PORT_SSH"
)

// Main serves the gateway's connection. It takes over the signals, environment and working directory of the process,
// which must exit afterwards.
func Main() error {
	// Commands get the default action of a caught signal, even if this process began with it ignored.
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGHUP, unix.SIGINT)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU)
	unix.Umask(0o022)

	key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(os.Getenv(sshwire.GatewayKeyVariable)))
	if err != nil {
		return fmt.Errorf("read $%s: %w", sshwire.GatewayKeyVariable, err)
	}
	host, port := os.Getenv("DC_ADDRESS"), os.Getenv(portVariable)
	if host == "" || port == "" {
		return errors.New("$DC_ADDRESS or $PORT_SSH is not set; this mode runs only in the task of a session")
	}
	if err := errors.Join(os.Unsetenv(sshwire.GatewayKeyVariable), os.Unsetenv(portVariable)); err != nil {
		return err
	}
	listener, config, err := listen(net.JoinHostPort(host, port), key)
	if err != nil {
		return err
	}
	gateway, err := awaitGateway(ctx, listener, config)
	if gateway != nil {
		serve(ctx, gateway)
	}
	return err
}

// serve returns soon after the connection or ctx has ended. It abandons a channel that is stuck, as in a file system.
func serve(ctx context.Context, c *connection) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	done := make(chan struct{})
	go func() {
		defer close(done)
		var handlers errgroup.Group
		handlers.SetLimit(1 + maxChannels)
		handlers.Go(func() error { ssh.DiscardRequests(c.requests); return nil })
		for offer := range c.channels {
			if !handlers.TryGo(func() error { serveChannel(ctx, offer); return nil }) {
				_ = offer.Reject(ssh.ResourceShortage, fmt.Sprintf("a connection may have %d channels", maxChannels))
			}
		}
		end()
		_ = handlers.Wait()
	}()
	<-ctx.Done()
	_ = c.Close()
	select {
	case <-done:
	case <-time.After(finishTime + hangUpTime):
	}
}

// serveChannel blocks until the channel has been closed. ctx ends with the connection.
func serveChannel(ctx context.Context, offer ssh.NewChannel) {
	switch offer.ChannelType() {
	case "session":
		serveSession(ctx, offer)
	case "direct-tcpip":
		forward(ctx, offer)
	default:
		_ = offer.Reject(ssh.UnknownChannelType, "unknown channel type")
	}
}

func forward(ctx context.Context, offer ssh.NewChannel) {
	var target struct {
		Host   string
		Port   uint32
		Origin []byte `ssh:"rest"`
	}
	if err := ssh.Unmarshal(offer.ExtraData(), &target); err != nil {
		_ = offer.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	dialer := net.Dialer{Timeout: sshwire.LinkTimeout}
	server, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(target.Host, strconv.Itoa(int(target.Port))))
	if err != nil {
		_ = offer.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	defer server.Close()
	channel, requests, err := offer.Accept()
	if err != nil {
		return
	}
	var relay sync.WaitGroup
	closed := make(chan struct{})
	relay.Go(func() { link.Relay(channel, server.(*net.TCPConn), closed) })
	ssh.DiscardRequests(requests)
	close(closed)
	relay.Wait()
}
