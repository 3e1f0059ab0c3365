package systemd

import (
	"net"
	"os"
	"strings"
	"time"
)

// notifySocket stays in the environment, because a daemon that executes itself again needs it too. Tasks do not
// inherit the daemon's environment.
const notifySocket = "NOTIFY_SOCKET"

// notifyTimeout bounds the wait for a manager that does not read its socket.
const notifyTimeout = 5 * time.Second

// Supervised tells whether a service manager expects notifications from this process.
func Supervised() bool { return os.Getenv(notifySocket) != "" }

// Ready tells the service manager that the daemon serves, with a line for `systemctl status`. It may be repeated.
func Ready(status string) error { return notify("READY=1\n", status) }

// Stopping tells the service manager that the daemon is about to exit. The manager kills a daemon that then does not.
func Stopping(status string) error { return notify("STOPPING=1\n", status) }

// Status sets the line that `systemctl status` shows.
func Status(status string) error { return notify("", status) }

// notify does nothing without a service manager.
func notify(state, status string) error {
	if !Supervised() {
		return nil
	}
	conn, err := net.Dial("unixgram", os.Getenv(notifySocket)) // both take a leading @ as the abstract namespace
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(notifyTimeout)); err != nil {
		return err
	}
	_, err = conn.Write([]byte(state + "STATUS=" + strings.ReplaceAll(status, "\n", "; ") + "\n"))
	return err
}
