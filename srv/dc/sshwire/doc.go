// Package sshwire has the messages between the parts of logging in by SSH (docs/design/ssh.md): the gateway on each
// full member, the daemon of that member, and the task of a session.
//
// A gateway outlives its daemon and talks to the tasks of other releases, so these messages can only be added to.
package sshwire
