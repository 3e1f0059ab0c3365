package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/cmd/dc-ssh/internal/link"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/sshwire"
)

var errTaskEnded = errors.New("the session's task has ended, or its node is out of reach")

// A task is the one that all channels of a connection share. The first channel that needs it starts it.
type task struct {
	started atomic.Bool
	session string

	waiting chan struct{} // closed if it has not found a node at once
	why     string

	ready   chan struct{} // closed when conn and client are set
	conn    net.Conn
	client  *ssh.Client
	closing atomic.Bool
}

// needTask starts the task in the background, unless that has been done. If it fails or ends, so does the connection.
func (c *connection) needTask() {
	if c.task.started.Swap(true) {
		return
	}
	c.helpers.Go(func() {
		if err := c.startTask(); err != nil {
			c.end(fmt.Errorf("the session cannot be started: %w", err))
			return
		}
		close(c.task.ready)
		if _ = c.task.client.Wait(); !c.task.closing.Load() {
			c.end(errTaskEnded)
		}
	})
}

func (c *connection) startTask() error {
	ctx, cancel := context.WithTimeout(c.ctx, startTimeout)
	defer cancel()
	t, r := &c.task, c.request
	t.session = strings.ToLower(rand.Text()[:8])
	key := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(c.taskKey.PublicKey())))
	r.Start = &sshwire.Start{Session: t.session, GatewayKey: key}
	var waitingSince time.Time
	for {
		// A submission that was interrupted could take effect after the session's end, and nobody would remove its job.
		switch progress, err := ask[sshwire.Progress](context.WithoutCancel(ctx), c.server, r); {
		case ctx.Err() != nil:
			return fmt.Errorf("its task has not begun within %v", startTimeout)
		case err != nil:
			return err
		case progress.Task != nil:
			return c.linkTask(ctx, progress.Task)
		case progress.Waiting == "":
		case waitingSince.IsZero():
			t.why, waitingSince = progress.Waiting, time.Now()
			close(t.waiting)
		case time.Since(waitingSince) > placementTimeout:
			return errors.New(progress.Waiting)
		}
	}
}

func (c *connection) linkTask(ctx context.Context, at *sshwire.Task) error {
	hostKey, err := ssh.ParsePublicKey(at.HostKey)
	if err != nil {
		return err
	}
	conn, err := c.dial(ctx, "tcp", at.Address)
	if err != nil {
		return err
	}
	context.AfterFunc(c.ctx, func() { conn.Close() })
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if tcp, ok := conn.(*net.TCPConn); ok {
		if err := link.LimitSilence(tcp); err != nil {
			return err
		}
	}
	// A client refuses all channels and requests that its server begins, so a task cannot reach the user's machine.
	inner, offers, requests, err := ssh.NewClientConn(countedSocket{conn, c.login}, at.Address, &ssh.ClientConfig{
		User: c.request.Login.User, Auth: []ssh.AuthMethod{ssh.PublicKeys(c.taskKey)},
		HostKeyCallback: ssh.FixedHostKey(hostKey),
	})
	if err == nil {
		c.task.conn, c.task.client = conn, ssh.NewClient(countedLink{inner, &c.unreadBytes}, offers, requests)
	}
	return err
}

// closeInput returns when the task has read all that was sent to it, or the connection's context has ended.
func (t *task) closeInput() {
	if chans.Closed(t.ready) {
		t.closing.Store(true)
		if stream, ok := t.conn.(link.Stream); !ok || stream.CloseWrite() != nil {
			t.conn.Close()
		}
		_ = t.client.Wait()
	}
}
