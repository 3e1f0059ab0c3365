// Package sshlogin is what a full member's daemon does for its SSH gateway (docs/design/ssh.md). It checks keys, starts
// and removes the jobs of sessions, finds services, and changes a user's own keys.
//
// It keeps no state, so the next daemon can go on at any point, and it carries none of a session's bytes. It believes
// the gateway only that a client has the private half of a key. All else is checked at each request.
package sshlogin
