package tools

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"
)

// A task's own command has no input and no terminal, and its output is kept only up to a limit. A client that needs
// those runs the command in a session, while hold is the task's first process:
//
//  1. The client runs attach in a session, and reads the task's command from it as a line of JSON.
//  2. It runs that command in a second session.
//  3. When it has all of the output, it writes the exit status to attach, and hold exits with that.
//
// If the client dies, both sessions are hung up, and hold ends when attach does.

const (
	attachTimeout = 2 * time.Minute
	holdSocket    = "/dev/shm/.dc-attach" // every task can write there, and no other task sees it
)

// HoldCommand is the first process of a task whose command is left to a client.
func HoldCommand(command []string) []string { return commandLine("hold", command...) }

// AttachCommand connects its standard input and output to that process.
func AttachCommand() []string { return commandLine("attach") }

func hold(command []string) (status int, _ error) {
	if os.Getpid() != 1 {
		return 0, errors.New("hold must be process 1 of a task")
	}
	client, err := awaitClient()
	if err != nil {
		return 0, fmt.Errorf("no client has attached, so the command was not run: %w", err)
	}
	defer client.Close()
	signals := make(chan os.Signal, 16)
	signal.Notify(signals)
	signal.Ignore(unix.SIGCHLD, unix.SIGPIPE) // the kernel then reaps orphans
	go func() {
		for s := range signals {
			if s != unix.SIGURG { // Go's runtime sends it to itself
				_ = unix.Kill(-1, s.(unix.Signal))
			}
		}
	}()
	command = commandLine("exec", command...)
	if json.NewEncoder(client).Encode(command) != nil || json.NewDecoder(client).Decode(&status) != nil {
		return 0, errors.New("the client has gone, so the command was hung up")
	}
	return status, nil
}

func awaitClient() (net.Conn, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: holdSocket})
	if err != nil {
		return nil, err
	}
	defer l.Close()
	_ = l.SetDeadline(time.Now().Add(attachTimeout))
	return l.Accept()
}

func attach() error {
	signal.Notify(make(chan os.Signal, 1)) // those that hold passes on are meant for the command
	conn, err := net.Dial("unix", holdSocket)
	for began := time.Now(); err != nil && time.Since(began) < attachTimeout; { // hold may not listen yet
		time.Sleep(20 * time.Millisecond)
		conn, err = net.Dial("unix", holdSocket)
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	go func() { _, _ = io.Copy(os.Stdout, conn) }()
	_, err = io.Copy(conn, os.Stdin)
	return err
}

// execute becomes a command, or returns the status of a shell that cannot. Runtimes have other statuses for that.
func execute(command []string) (status int, _ error) {
	if len(command) == 0 {
		return 0, errors.New("no command was given")
	}
	program, err := exec.LookPath(command[0])
	if err == nil || errors.Is(err, exec.ErrDot) {
		err = fmt.Errorf("%s: %w", program, unix.Exec(program, command, os.Environ()))
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return 127, err
	}
	return 126, err
}
