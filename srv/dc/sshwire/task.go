package sshwire

import "time"

const (
	// TaskProgram is where the sandbox of a session has dc-ssh. The task's command is this and the word "task".
	TaskProgram = "/run/dc/bin/dc-ssh"
	// GatewayKeyVariable has the only public key that may log in to the task, as a line of authorized_keys.
	GatewayKeyVariable = "DC_SSH_GATEWAY_KEY"
	// TaskFile appears in the task's own directory, complete, when the task listens. It has a [Task] in JSON.
	TaskFile = "ssh.json"
	// TaskWait is how long a task waits for its gateway.
	TaskWait = time.Minute
	// LinkTimeout is how long the gateway and the task wait for each other's machine.
	LinkTimeout = 30 * time.Second
)

// A Task says how the gateway reaches the task of a session.
type Task struct {
	Address string // HOST:PORT
	HostKey []byte // in the wire format of SSH
}
