package shell

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc/sshwire"
	"missingos/tests/need"
)

const timeout = time.Minute

// The test binary is also dc-ssh. Its mode sftp prints the working directory.
func TestMain(m *testing.M) {
	switch os.Args[len(os.Args)-1] {
	case "task":
		if err := Main(); err != nil {
			panic(err)
		}
	case "sftp":
		fmt.Print(must(os.Getwd()))
	default:
		os.Exit(m.Run())
	}
	syscall.Exit(0) // os.Exit would sleep under the race detector
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A task is a process of `dc-ssh task`. The test fails unless it exits with status 0.
type task struct {
	*testing.T
	sshwire.Task
	home   string
	key    ed25519.PrivateKey
	server *exec.Cmd
}

func newKey() ed25519.PrivateKey {
	_, key, err := ed25519.GenerateKey(nil)
	return must(key, err)
}

// startTask gives the server a umask and ignored signals that commands must not inherit.
func startTask(t *testing.T) *task {
	t.Parallel()
	need.Program(t, "bash")
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)
	k := &task{T: t, home: t.TempDir(), key: newKey()}
	const script = `umask 077; trap '' HUP INT QUIT PIPE TSTP TTIN TTOU; exec "$0" task`
	k.server = exec.CommandContext(ctx, "sh", "-c", script, must(os.Executable()))
	k.server.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	k.server.Dir, k.server.Stderr = t.TempDir(), t.Output()
	k.server.Env = []string{
		"PATH=/usr/bin:/bin", "SHELL=/bin/bash", "HOME=" + k.home, "DC_ADDRESS=127.0.0.1", "PORT_SSH=0",
		sshwire.GatewayKeyVariable + "=" + string(ssh.MarshalAuthorizedKey(must(ssh.NewPublicKey(k.key.Public())))),
		"GORACE=halt_on_error=1",
	}
	k.check(k.server.Start())
	t.Cleanup(k.wait)
	k.check(json.Unmarshal([]byte(k.awaitFile(k.server.Dir+"/"+sshwire.TaskFile)), &k.Task))
	return k
}

func (k *task) wait() {
	if k.server.ProcessState == nil {
		k.check(k.server.Wait())
	}
}

func (k *task) check(err error) {
	k.Helper()
	if err != nil {
		k.Fatal(err)
	}
}

func (k *task) equal(got, want string) {
	k.Helper()
	if got != want {
		k.Errorf("got %.300q, want %.300q", got, want)
	}
}

func (k *task) awaitFile(path string) string {
	k.Helper()
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if text, _ := os.ReadFile(path); len(text) > 0 {
			return string(text)
		}
	}
	k.Fatal(path, "has not been written")
	return ""
}

func (k *task) dial(key ed25519.PrivateKey) (*ssh.Client, error) {
	return ssh.Dial("tcp", k.Address, &ssh.ClientConfig{
		User: "anybody", Auth: []ssh.AuthMethod{ssh.PublicKeys(must(ssh.NewSignerFromKey(key)))},
		HostKeyCallback: ssh.FixedHostKey(must(ssh.ParsePublicKey(k.HostKey))),
	})
}

func (k *task) connect() *ssh.Client {
	client, err := k.dial(k.key)
	k.check(err)
	k.Cleanup(func() { client.Close() })
	return client
}

// up starts a command, and waits for its first line.
func (k *task) up(s *ssh.Session, command string) (stdin io.WriteCloser, rest func() string) {
	stdin, stdout := must(s.StdinPipe()), bufio.NewReader(must(s.StdoutPipe()))
	k.check(s.Start(command))
	_, err := stdout.ReadString('\n')
	k.check(err)
	return stdin, func() string { return string(must(io.ReadAll(stdout))) }
}

func (k *task) withTerminal(client *ssh.Client) *ssh.Session {
	s := must(client.NewSession())
	k.check(s.RequestPty("vt100", 24, 80, ssh.TerminalModes{
		ssh.ECHO: 0, ssh.ONLCR: 0, ssh.IUTF8: 1, ssh.VERASE: 8, ssh.VKILL: 255, ssh.TTY_OP_OSPEED: 9600,
	}))
	return s
}

// script returns the output of a shell script in which `ssh task` is OpenSSH's client.
func (k *task) script(text string) string {
	need.Program(k, "ssh")
	dir := k.TempDir()
	host, port, _ := net.SplitHostPort(k.Address)
	for name, content := range map[string][]byte{
		"key":   pem.EncodeToMemory(must(ssh.MarshalPrivateKey(k.key, ""))),
		"known": append([]byte("task "), ssh.MarshalAuthorizedKey(must(ssh.ParsePublicKey(k.HostKey)))...),
		"config": fmt.Appendf(nil, "HostName %s\nPort %s\nHostKeyAlias task\nUserKnownHostsFile known\n"+
			"IdentityFile key\nIdentityAgent none\nBatchMode yes\nLogLevel quiet\nControlPath control\n", host, port),
	} {
		k.check(os.WriteFile(dir+"/"+name, content, 0o600))
	}
	cmd := exec.Command("bash", "-c", `ssh() { command ssh -F config "$@"; }; `+text)
	cmd.Dir = dir
	out, _ := cmd.CombinedOutput()
	return string(out)
}
