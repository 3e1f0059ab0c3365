// Package shell is `dc-ssh task`, the SSH server in the task of a session (docs/design/ssh.md). It serves one
// connection, that of its gateway, and runs commands as OpenSSH's server does (RFC 4254).
//
// It has the privileges of its user and so enforces no policy; the gateway and the sandbox do. It kills no process
// either, because the end of the task does.
package shell
