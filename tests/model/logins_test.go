package model

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/tests/internal/netns"
)

// sessionTimeout ends a connection to a node that is cut off, which TCP would keep for many minutes.
const sessionTimeout = 30 * time.Second

// floatingIP is the cluster's floating address.
const floatingIP = "10.77.0.100"

// A visitor replaces its SSH key, logs in at any node, and appends a line there. The earlier key must be refused, and
// the exit status 0 acknowledges the line. Every second login is at the floating address.
type visitor struct {
	appender
	network netns.Namespace
	hostKey ssh.PublicKey
	key     ssh.Signer // the last that was stored for sure
}

func startLogins(w *world, network netns.Namespace) workload {
	v := &visitor{network: network}
	w.prepare("auth/users/visitor")
	w.await("logins", func() error {
		text, err := readFile(w.mount(1) + "/data/home/.hostkey.pub")
		if err == nil {
			v.hostKey, _, _, _, err = ssh.ParseAuthorizedKey([]byte(text))
		}
		return err
	})
	w.spawn("logins", 500*time.Millisecond, v.step)
	check := func(mount string, complete time.Time) {
		w.await("logins", func() error { return checkAppends([]*appender{&v.appender}, mount, complete) })
	}
	return workload{
		check:         func() { check(w.mount(1), time.Now()) },
		checkRestored: func(mount string, backup span) { check(mount, backup.From) },
	}
}

func (v *visitor) step(c *client) error {
	earlier := v.key
	if err := v.replaceKey(c); err != nil {
		return err
	}
	n, host := len(v.lines), netns.Address(c.node())
	if n%2 == 1 {
		host = floatingIP
	}
	if earlier != nil && v.connect(host, earlier, func(*ssh.Client) error { return nil }) == nil {
		return fmt.Errorf("%s has admitted a key after its removal", host)
	}
	v.lines = append(v.lines, appended{path: "/data/home/visitor/log"})
	var output []byte
	err := v.connect(host, v.key, func(client *ssh.Client) error {
		session, err := client.NewSession()
		if err == nil {
			session.Stdin = strings.NewReader(v.line(n))
			output, err = session.CombinedOutput("tee -a log")
		}
		return err
	})
	c.note("logins", "%q through %s: %q, %v", v.line(n), host, output, err)
	switch {
	case err != nil:
		return errors.Join(err, errNotYet)
	case !strings.Contains(string(output), v.line(n)):
		return fmt.Errorf("a session has succeeded with the output %q, which lacks %q", output, v.line(n))
	}
	v.lines[n].acknowledged = time.Now()
	return nil
}

func (v *visitor) replaceKey(c *client) error {
	_, private, _ := ed25519.GenerateKey(nil) // the system's random numbers do not fail
	key, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return err
	}
	err = withFile(c.mount(c.node())+"/auth/users/visitor/keys", os.O_WRONLY|os.O_TRUNC, func(f *os.File) error {
		_, err := f.Write(ssh.MarshalAuthorizedKey(key.PublicKey()))
		return cmp.Or(err, f.Sync())
	})
	if err == nil {
		v.key = key
	}
	return err
}

func (v *visitor) connect(host string, key ssh.Signer, use func(*ssh.Client) error) error {
	conn, err := v.network.Dial(host+":2222", 2*time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(sessionTimeout))
	c, channels, requests, err := ssh.NewClientConn(conn, "", &ssh.ClientConfig{
		User: "visitor", Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.FixedHostKey(v.hostKey),
	})
	if err != nil {
		return err
	}
	return use(ssh.NewClient(c, channels, requests))
}
